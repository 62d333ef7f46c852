//! Binds a statement's arguments to its parameters.

use tidemark_protocol::Value;

use super::refusal::refusal;
use super::wire::{Refusal, Stmt};

/// Returns the statement's values in the order of `parameters`. An EXPLAIN may lack some, which are NULL then.
pub(super) fn bind(
    parameters: &[Option<&str>],
    stmt: &Stmt,
    is_explain: bool,
) -> Result<Vec<Value>, Refusal> {
    let args = stmt.args.as_deref().unwrap_or_default();
    let named = stmt.named_args.as_deref().unwrap_or_default();
    let invalid = |text: String| refusal("ARGS_INVALID", text);
    if !args.is_empty() && !named.is_empty() {
        let text = "a statement takes values by position or by name, not both";
        return Err(refusal("ARGS_BOTH_POSITIONAL_AND_NAMED", text));
    }
    let count = parameters.len();
    if named.is_empty() {
        return if args.len() == count || (is_explain && args.len() < count) {
            Ok(args.iter().map(|argument| argument.0.clone()).collect())
        } else {
            let text = format!(
                "the statement has {count} parameters, got {} values",
                args.len()
            );
            Err(invalid(text))
        };
    }
    let mut values = vec![None; count];
    for argument in named {
        let name = argument.name.as_str();
        let is_it = |known: &Option<&str>| {
            known.is_some_and(|known| known == name || known.get(1..) == Some(name))
        };
        let at = parameters.iter().position(is_it);
        let at = at.ok_or_else(|| invalid(format!("the statement has no parameter '{name}'")))?;
        values[at] = Some(argument.value.0.clone());
    }
    let bound = values.into_iter().zip(parameters).enumerate();
    bound
        .map(|(at, (value, name))| {
            value.or(is_explain.then_some(Value::Null)).ok_or_else(|| {
                let name = name.map_or_else(|| format!("number {}", at + 1), str::to_owned);
                invalid(format!("no value came for parameter {name}"))
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// Binds the arguments of `stmt` to the parameters `?`, `:a` and `@b`.
    fn bound(stmt: &str) -> Result<Vec<Value>, String> {
        let stmt = serde_json::from_str(stmt).unwrap();
        bind(&[None, Some(":a"), Some("@b")], &stmt, false).map_err(|refusal| refusal.message)
    }

    #[test]
    fn values_go_by_position_also_to_names() {
        let value = r#"{"type":"integer","value":"1"}"#;
        let three = format!(r#"{{"args":[{value},{value},{value}]}}"#);
        assert_eq!(bound(&three), Ok(vec![Value::Integer(1); 3]));
        let two = format!(r#"{{"args":[{value},{value}]}}"#);
        let text = bound(&two).unwrap_err();
        assert_eq!(text, "the statement has 3 parameters, got 2 values");
        let both = format!(r#"{{"args":[{value}],"named_args":[{{"name":"a","value":{value}}}]}}"#);
        assert!(bound(&both).unwrap_err().contains("not both"));
    }

    #[test]
    fn an_explain_may_lack_values_but_has_none_to_spare() {
        let explained = |stmt: &str| {
            let stmt = serde_json::from_str(stmt).unwrap();
            bind(&[Some(":a"), Some(":b")], &stmt, true).ok()
        };
        let value = r#"{"type":"integer","value":"1"}"#;
        assert_eq!(explained("{}"), Some(Vec::new()));
        let named = format!(r#"{{"named_args":[{{"name":"b","value":{value}}}]}}"#);
        assert_eq!(
            explained(&named),
            Some(vec![Value::Null, Value::Integer(1)])
        );
        let three = format!(r#"{{"args":[{value},{value},{value}]}}"#);
        assert_eq!(explained(&three), None);
    }

    #[test]
    fn names_come_with_their_character_or_without() {
        let named = |names: &[&str]| {
            let value = |name: &&str| format!(r#"{{"name":"{name}","value":{{"type":"null"}}}}"#);
            let values: Vec<String> = names.iter().map(value).collect();
            let stmt = format!(r#"{{"named_args":[{}]}}"#, values.join(","));
            let stmt = serde_json::from_str(&stmt).unwrap();
            let bound = bind(&[Some(":a"), Some("@b")], &stmt, false);
            bound.map_err(|refusal| refusal.message)
        };
        assert_eq!(named(&["a", "@b"]), Ok(vec![Value::Null; 2]));
        assert!(named(&["a"]).unwrap_err().contains("parameter @b"));
        assert!(named(&["a", "b", "c"]).unwrap_err().contains("'c'"));
    }
}
