//! The `tidemark` program with fail points, at which a test can make it crash or misbehave.
//!
//! `tests/src/points.rs` writes the commands that this program reads, and waits for the lines that it prints.

use std::io::BufRead;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU32, Ordering};

use tidemark_host::BootInstant;

fn main() -> ExitCode {
    if std::env::var("POINTS_FROM").as_deref() == Ok("stdin") {
        if let Ok(commands) = std::env::var("POINT_AT_START") {
            commands.lines().for_each(set_point);
        }
        std::thread::spawn(|| {
            for command in std::io::stdin().lock().lines().map_while(Result::ok) {
                set_point(&command);
                eprintln!("told: {command}");
            }
        });
    }
    tidemark_cli::main()
}

/// Carries out `crash NAME NTH` or `set NAME ACTIONS`.
fn set_point(command: &str) {
    let words: Vec<&str> = command.splitn(3, ' ').collect();
    match words[..] {
        ["crash", name, nth] => {
            let passes_left = AtomicU32::new(nth.parse().expect("a number"));
            let name = name.to_owned();
            fail::cfg_callback(name.clone(), move || {
                if passes_left.fetch_sub(1, Ordering::Relaxed) == 1 {
                    eprintln!("the process ends at {name}");
                    // No destructor runs, and no buffer is written.
                    std::process::abort();
                }
            })
            .expect("a point takes any callback");
        }
        // The clock is read too often for a real fail point. This one must be set at the start, and cannot be turned off.
        ["set", "sabotage::suspension", "return"] => BootInstant::ignore_suspensions(),
        ["set", name, actions] => fail::cfg(name, actions).expect("valid actions"),
        _ => panic!("{command:?} is not a command for a fail point"),
    }
}
