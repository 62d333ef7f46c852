#![allow(clippy::unwrap_used)]

use tidemark_protocol::{Delivered, RequestId};

use super::*;

fn head() -> Answers<UnreadResult> {
    let request: RequestId = "6ba7b810-9dad-41d1-80b4-00c04fd430c8".parse().unwrap();
    Answers {
        results: Vec::new(),
        bookmark: Some("here".to_owned()),
        served_by: None,
        repeated: false,
        delivered: Delivered::default(),
        request,
        attempts: 1,
    }
}

/// A response that arrives in chunks of `piece` bytes.
async fn arriving(text: &str, piece: usize) -> AnswerStream {
    let mut pieces = text.as_bytes().chunks(piece).map(Bytes::copy_from_slice);
    let (to, rest) = channel(text.len());
    let beginning = pieces.next().unwrap();
    for piece in pieces {
        to.send(Ok(piece)).await.unwrap();
    }
    AnswerStream::new(head(), beginning, Some(rest))
}

type Read = (Vec<String>, Vec<Vec<Value>>);

async fn all(answer: &mut AnswerStream) -> Result<Vec<Read>, Error> {
    let mut results = Vec::new();
    while let Some(columns) = answer.next_result().await? {
        let mut rows = Vec::new();
        loop {
            let more = answer.next_rows().await?;
            if more.is_empty() {
                break;
            }
            rows.extend(more);
        }
        results.push((columns, rows));
    }
    Ok(results)
}

/// A response parses the same wherever the network splits it.
#[tokio::test]
async fn answer_is_the_same_wherever_it_is_cut() {
    let text = r#"{"success":true,"result":[
        {"results":{"columns":["a","b"],"rows":[[1,"],\\\"["], [-2.5e3,{"base64":"AA=="}] ,[null,"é"]]},"success":true,"meta":{"changes":3}},
        {"meta":{"changes":4},"results":{"columns":["c"],"rows":[]}}, {"results":null,"meta":{}}, {"results":{"columns":[],"rows":[]}}],
        "errors":[{"a":[1]}],"messages":[]}"#;
    let whole = UnreadResult::all(&Bytes::copy_from_slice(text.as_bytes()), Some("here")).unwrap();
    let rows = |result: &UnreadResult| result.rows().map(Result::unwrap).collect();
    let want: Vec<Read> = whole
        .iter()
        .map(|result| (result.columns.clone(), rows(result)))
        .collect();
    for piece in 1..=text.len() {
        let mut answer = arriving(text, piece).await;
        assert_eq!(all(&mut answer).await.unwrap(), want, "{piece}");
        let accounts = answer.so_far().results.iter().zip(&whole);
        for (account, result) in accounts {
            assert_eq!(account.meta, result.meta, "{piece}");
            assert_eq!(account.bookmark, result.bookmark, "{piece}");
        }
        assert_eq!(answer.so_far().results.len(), whole.len(), "{piece}");
    }
}

#[tokio::test]
async fn rows_that_are_not_wanted_are_skipped() {
    let text = r#"{"result":[{"results":{"columns":["a"],"rows":[[1],[2],[3]]},"meta":{"changes":3}},
        {"results":{"columns":["b"],"rows":[[4]]}}]}"#;
    let mut answer = arriving(text, 7).await;
    answer.next_result().await.unwrap();
    assert!(!answer.next_rows().await.unwrap().is_empty());
    assert_eq!(answer.next_result().await.unwrap().unwrap(), ["b"]);
    assert_eq!(answer.so_far().results[0].meta.changes, 3);
    assert_eq!(answer.next_rows().await.unwrap(), [[Value::Integer(4)]]);
    assert_eq!(answer.next_result().await.unwrap(), None);
}

#[tokio::test]
async fn what_is_no_answer_is_named_and_ends_it() {
    for (text, fault) in [
        (
            r#"{"result":[{"results":{"columns":["a"],"rows":[[1],[1,2],[3]]}}]}"#,
            "2 values, expected 1",
        ),
        (
            r#"{"result":[{"results":{"columns":["a"],"rows":[[1],[2]"#,
            "ends too early",
        ),
        (
            r#"{"result":[{"results":{"columns":["a"],"rows":7}}]}"#,
            "found '7', expected '['",
        ),
        (r#"{"success":true}"#, "no results"),
        ("<html>", "found '<'"),
        (
            r#"{"result":[{"results":{"columns":["a"],"rows":[[}]]}}]}"#,
            "expected value",
        ),
    ] {
        let mut answer = arriving(text, 5).await;
        let error = all(&mut answer).await.unwrap_err();
        assert!(matches!(error, Error::Decode { .. }), "{error:?}");
        assert!(error.to_string().contains(fault), "{text}: {error}");
        assert_eq!(answer.next_result().await, Ok(None));
        assert_eq!(answer.next_rows().await, Ok(Vec::new()));
    }
}
