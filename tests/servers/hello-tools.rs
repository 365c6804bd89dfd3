//! A tool server in Rust, written with the official SDK.

use rmcp::{ServiceExt, handler::server::wrapper::Parameters, schemars, tool, tool_router, transport::stdio};

#[derive(serde::Deserialize, schemars::JsonSchema)]
struct Temperature {
    fahrenheit: f64,
}

struct Converter;

#[tool_router(server_handler)]
impl Converter {
    #[tool(description = "Converts degrees Fahrenheit to degrees Celsius.")]
    fn celsius(&self, Parameters(Temperature { fahrenheit }): Parameters<Temperature>) -> String {
        format!("{:.1}", (fahrenheit - 32.0) / 1.8)
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    Converter.serve(stdio()).await?.waiting().await?;
    Ok(())
}
