//! libFuzzer's entry point for `tidemark_fuzz::script`.

#![no_main]
#![allow(unsafe_code, reason = "what the macro makes")]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| tidemark_fuzz::script::check(bytes));
