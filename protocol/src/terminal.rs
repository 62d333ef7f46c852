//! Identifies characters in untrusted text that must be escaped before printing to a terminal.

/// Whether a character can make a terminal reorder the surrounding text: Unicode's bidirectional controls, and its line and paragraph
/// separators. Right-to-left letters and joiners do not count.
pub fn reorders_text(character: char) -> bool {
    matches!(
        character,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{206f}'
    )
}

/// Whether a character must be escaped for a terminal. Tabs and line feeds need not be.
pub fn needs_escaping(character: char) -> bool {
    character.is_control() && !matches!(character, '\n' | '\t') || reorders_text(character)
}
