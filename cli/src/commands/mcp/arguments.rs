//! Accepts a tool's arguments as models write them: with empty texts for those that they do not need, and with numbers in quotes.

use serde_json::{Value as Json, json};

/// Removes the optional arguments that are empty, and parses the texts that `schema` gives another type.
pub(super) fn tidy(arguments: Json, schema: &Json) -> Json {
    let Json::Object(mut arguments) = arguments else {
        return if arguments.is_null() {
            json!({})
        } else {
            arguments
        };
    };
    arguments.retain(|name, value| {
        let Some(property) = schema["properties"].get(name) else {
            return true;
        };
        if property["type"] != "string"
            && let Some(Ok(parsed)) = value.as_str().map(serde_json::from_str::<Json>)
        {
            *value = parsed;
        }
        let mut required = schema["required"].as_array().into_iter().flatten();
        let is_empty = value.is_null() || value.as_str().is_some_and(|it| it.trim().is_empty());
        !is_empty || required.any(|it| it == name)
    });
    arguments.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_optional_arguments_are_left_out_and_only_other_types_are_parsed() {
        let of = |kind| json!({ "type": kind });
        let schema = json!({
            "required": ["sql"],
            "properties": { "sql": of("string"), "at": of("string"), "limit": of("integer"), "all": of("boolean"), "params": of("array") },
        });
        let unchanged = json!({ "sql": "", "at": "1.10", "limit": "ten", "limt": "", "params": ["", null, "1"] });
        for (given, expected) in [
            (json!(null), json!({})),
            (json!({ "at": " ", "limit": "", "all": null }), json!({})),
            (
                json!({ "limit": "10", "all": "false", "params": "[1]" }),
                json!({ "limit": 10, "all": false, "params": [1] }),
            ),
            (unchanged.clone(), unchanged),
        ] {
            assert_eq!(tidy(given, &schema), expected);
        }
    }
}
