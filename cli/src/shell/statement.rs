//! Splits input into statements, using only the tokenizer. The node has the real parser.

use tidemark_protocol::sql::{Verb, head, statements, tokens};
pub(crate) use tidemark_protocol::sql::{is_complete, skip_blank};

/// The statements of `text`, each with the comments before it and its semicolon. The last may lack one.
pub(crate) fn split(text: &str) -> Vec<&str> {
    let mut statements = Vec::new();
    let mut start = 0;
    for semicolon in tokens(text).filter(|token| token.ends_statement) {
        statements.push(text[start..semicolon.end()].trim());
        start = semicolon.end();
    }
    let last = text[start..].trim();
    if !skip_blank(last).is_empty() {
        statements.push(last);
    }
    statements
}

/// Whether a statement adds rows to a table.
pub(crate) fn inserts(statement: &str) -> bool {
    head(statement).action() == Verb::Insert
}

/// Whether a text has a statement that makes, changes or removes a table.
pub(crate) fn changes_schema(text: &str) -> bool {
    statements(text).any(|it| head(it).action().changes_schema())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn semicolon_ends_a_statement() {
        for text in [
            "select 1;",
            "select 1; ",
            "select 1; -- that is all",
            "select 1; /* that\nis all */",
            "select 1;\nselect 2;",
            ";",
            "create table trigger_log (a);",
            "select ';' || '''' ;",
            "select \"a;b\", [c;d], `e;f`;",
            "explain query plan select 1;",
            "create temp table t (a);",
        ] {
            assert!(is_complete(text), "{text}");
        }
    }

    #[test]
    fn without_one_more_lines_belong_to_it() {
        for text in [
            "",
            "  \n",
            "-- only a remark;",
            "select 1",
            "select 1; select 2",
            "select ';",
            "select 'it''s;",
            "select \";",
            "select [;",
            "select 1 -- ;",
            "select 1 /* ; ",
            "select 1; /* ",
        ] {
            assert!(!is_complete(text), "{text}");
        }
    }

    #[test]
    fn texts_are_split_behind_each_statement() {
        let trigger = "create trigger x after insert on t begin select ';'; end;";
        let text = format!(" select 1;; -- next;\n{trigger}\ninsert into t values ('a;\n') -- end");
        let expected = [
            "select 1;",
            ";",
            &format!("-- next;\n{trigger}"),
            "insert into t values ('a;\n') -- end",
        ];
        assert_eq!(split(&text), expected);
        assert!(split(" -- nothing;").is_empty());
    }

    #[test]
    fn verb_tells_what_a_statement_does() {
        assert!(inserts("-- one\nINSERT INTO t VALUES (1)"));
        assert!(inserts(
            "WITH c AS (SELECT 1) INSERT INTO t SELECT * FROM c"
        ));
        assert!(!inserts("UPDATE t SET a = 'insert'"));
        assert!(changes_schema("SELECT 1; /* x */ Create TABLE t (a)"));
        assert!(!changes_schema("INSERT INTO t VALUES ('; DROP TABLE t')"));
    }

    #[test]
    fn trigger_ends_at_its_end() {
        let body = "after insert on t begin update t set a = case b when 1 then 2 end";
        for head in [
            "create trigger x",
            "CREATE TEMP TRIGGER x",
            "/* c */ create temporary trigger if not exists x",
            "explain create trigger x",
            "select 1; create trigger x",
        ] {
            assert!(!is_complete(&format!("{head} {body};")), "{head}");
            assert!(!is_complete(&format!("{head} {body}; end")), "{head}");
            assert!(
                !is_complete(&format!("{head} {body}; update t set a = 1; ")),
                "{head}"
            );
            assert!(is_complete(&format!("{head} {body}; END;")), "{head}");
            assert!(
                is_complete(&format!("{head} {body}; end -- done\n ;")),
                "{head}"
            );
        }
    }
}
