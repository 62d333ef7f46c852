//! The target and level of all tracing spans.

/// The tracing target of the spans and events for a request's stages. They are below the info level, so each costs only a comparison
/// unless enabled, as by the log filter `info,tidemark_trace=debug`.
pub const TARGET: &str = "tidemark_trace";
