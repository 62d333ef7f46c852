//! The API's responses and its OpenAPI description match in both directions.

mod answers;
mod examples;
