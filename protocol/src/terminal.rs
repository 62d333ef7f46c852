//! Which characters of a user's text must not reach a terminal as they are.

/// Whether a character makes a terminal show the text around it in another order: the overrides, embeddings, isolates and
/// marks of direction, and the separators of lines and paragraphs. Letters of right-to-left scripts and joiners do not.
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
