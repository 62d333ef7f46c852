//! A request for a database that begins as a copy of another one, its *template*.

use crate::catalogue::CatalogueEntry;
use crate::d1::{CreateBody, ReadReplication, invalid_property, is_name_or_id};
use crate::error::Failure;
use crate::node::CreateDatabase;

/// A request to create a database from a template, validated as far as is possible without the template.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FromTemplate {
    /// The name or UUID of the template.
    pub template: String,
    /// The name of the new database.
    pub name: String,
    /// Whether the creation is implicit: a token with this template accessed a database that did not exist yet.
    pub is_first_use: bool,
    /// On first use, the time when the token was issued, in milliseconds since 1970. It is 0 if the token does not say.
    pub issued_ms: u64,
    body: CreateBody,
}

impl FromTemplate {
    /// Checks the body of a request.
    pub fn new(body: CreateBody) -> Result<Self, Failure> {
        let name = body.clone().validate()?.name;
        let template = body.template.clone();
        let template = template.ok_or_else(|| invalid_property("template", "Required"))?;
        if !is_name_or_id(&template) {
            return Err(no_template(&template));
        }
        Ok(Self {
            template,
            name,
            is_first_use: false,
            issued_ms: 0,
            body,
        })
    }

    /// Builds the implicit request for a missing database that a token with this template has accessed.
    pub fn on_first_use(template: &str, name: &str, issued_ms: u64) -> Result<Self, Failure> {
        let from = Self::new(CreateBody {
            name: Some(name.to_owned()),
            template: Some(template.to_owned()),
            ..CreateBody::default()
        })?;
        Ok(Self {
            is_first_use: true,
            issued_ms,
            ..from
        })
    }

    /// Returns the new database's settings. Those that the request omits come from the template, except for the location.
    pub fn settings(&self, template: &CatalogueEntry) -> Result<CreateDatabase, Failure> {
        let mut body = self.body.clone();
        if let Some(bound) = &template.jurisdiction
            && body.jurisdiction.get_or_insert_with(|| bound.clone()) != bound
        {
            let text = format!(
                "the content of the template '{}' must stay in '{bound}'",
                template.name
            );
            return Err(invalid_property("jurisdiction", text));
        }
        body.size_limit = body.size_limit.or(template.size_limit);
        body.reads = body.reads.or(template.attributes.reads);
        let replication = ReadReplication::from(template.replicated);
        body.read_replication.get_or_insert(replication);
        let mut create = body.validate()?;
        create.attributes.restrictions.drop_protection =
            template.attributes.restrictions.drop_protection;
        create.attributes.template = Some(template.uuid);
        Ok(create)
    }
}

/// The failure for a missing template. It differs from `NoDatabase`, which would seem to refer to the requested database.
pub fn no_template(template: &str) -> Failure {
    invalid_property("template", format!("there is no database '{template}'"))
}
