use tidemark_client::{Client, Error, SessionStart};

pub(crate) async fn add_customer(url: &str) -> Result<Vec<String>, Error> {
    let client = Client::builder(url).token("TOKEN").build()?;
    let sample = client.database("sample");
    let session = sample.session(SessionStart::Unconstrained);
    let insert =
        session.prepare("INSERT INTO customers (name, city, joined) VALUES (?, ?, date())");
    insert.bind("Ada").bind("Graz").run().await?;
    let select = session.prepare("SELECT name FROM customers WHERE city = ?");
    Ok(select.bind("Graz").all().await?.rows)
}
