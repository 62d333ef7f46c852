//! The `tidemark` program as a target of this crate, so that cargo builds it for the tests and gives them its path. A test can
//! make it crash or misbehave at fail points.

use std::process::ExitCode;

fn main() -> ExitCode {
    tidemark_tests::listen();
    tidemark_cli::main()
}
