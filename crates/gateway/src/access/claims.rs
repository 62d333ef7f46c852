//! The claims of a signed token (a JWT), and the permissions that they grant.
//!
//! Tokens made for libSQL's server work here, with the claims `id` and `a`, or `p`. If present, Tidemark's own claim `tidemark` is
//! used instead. It maps each permission to database names or patterns. Unknown members make the token invalid. Its options are:
//!
//! - `"history": false`: the token cannot read past states.
//! - `"since"`: the token cannot read the states that were replaced before this time, in milliseconds since 1970.
//! - `"template"`: the token's databases are created from this template on first use.
//! - `"generation"`: the token stops working when its database's tokens are rotated past this number.
//! - `"tables"`: maps database names or patterns to rules for their tables, in the form of Turso's claim `perm`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};
use tidemark_apps::User;
use tidemark_protocol::pattern::NamePattern;
use tidemark_protocol::table_rights::TableRule;
use tidemark_protocol::{DatabaseId, Right, Rights, TableAction, TableRights};

use super::Owner;
use super::misplaced_rights::check_rights_are_in_place;
use super::query_claim::QueryGrant;

/// A pattern matches UUIDs only if it has this many hex digits. A shorter one, such as `*db*`, would match by chance.
const UUID_DIGITS_MIN: usize = 8;

/// The claims of a token that Tidemark issues. Fractional times are rounded up when parsed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Claims {
    /// The subject: whom the token is for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sub: Option<String>,
    /// The identifier by which the token can be revoked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jti: Option<String>,
    /// The time when the token was issued, in seconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "seconds")]
    pub iat: Option<u64>,
    /// The time when the token becomes valid.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "seconds")]
    pub nbf: Option<u64>,
    /// The token expires at this time.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "seconds")]
    pub exp: Option<u64>,
    /// Databases by permission: names, UUIDs, or patterns in which `*` stands for any text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tidemark: Option<BTreeMap<Right, Vec<String>>>,
}

fn seconds<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    let date = Option::<NumericDate>::deserialize(from)?;
    Ok(date.map(|date| date.unix_ms().div_ceil(1000)))
}

/// A time in seconds since 1970, which may have a fraction (RFC 7519, section 2).
#[derive(Clone, Copy, PartialEq, Debug, Deserialize)]
pub(crate) struct NumericDate(f64);

impl NumericDate {
    /// Returns the time in milliseconds. A time before 1970 is 0.
    #[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
    pub(crate) fn unix_ms(self) -> u64 {
        (self.0 * 1000.0) as u64
    }
}

/// The services that a token is meant for (RFC 7519, section 4.1.3).
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(untagged)]
pub(crate) enum Audience {
    One(String),
    Several(Vec<String>),
}

impl Audience {
    pub(crate) fn names(&self) -> &[String] {
        match self {
            Self::One(name) => std::slice::from_ref(name),
            Self::Several(names) => names,
        }
    }
}

/// The claims of a token that a client presents.
#[derive(Clone, PartialEq, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PresentedClaims {
    pub(crate) sub: Option<String>,
    pub(crate) jti: Option<String>,
    pub(crate) aud: Option<Audience>,
    pub(crate) nbf: Option<NumericDate>,
    pub(crate) exp: Option<NumericDate>,
    tidemark: Option<OwnClaim>,
    /// libSQL's claim for the token's only database. Without it, the token is for all.
    id: Option<String>,
    /// libSQL's claim for whether the token may write.
    a: Option<Kind>,
    /// libSQL's claim that lists databases by access.
    p: Option<Scopes>,
    /// All other claims. They grant nothing, and serve to tell tokens apart.
    #[serde(flatten)]
    others: BTreeMap<String, serde_json::Value>,
}

/// The claim `tidemark`.
#[derive(Clone, PartialEq, Debug, Deserialize)]
struct OwnClaim {
    query: Option<serde_json::Value>,
    history: Option<bool>,
    since: Option<u64>,
    template: Option<String>,
    generation: Option<u32>,
    #[serde(default)]
    tables: BTreeMap<String, Vec<TableRule>>,
    #[serde(flatten)]
    rights: BTreeMap<Right, Vec<String>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
enum Kind {
    #[serde(rename = "ro")]
    Read,
    #[serde(rename = "rw")]
    Write,
    /// Read access, including through ATTACH, which Tidemark does not support.
    #[serde(rename = "roa")]
    AttachRead,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(default)]
struct Scopes {
    ro: Option<Scope>,
    rw: Option<Scope>,
    roa: Option<Scope>,
    rwa: Option<Scope>,
    ddl: Option<Scope>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(default)]
struct Scope {
    ns: Option<Vec<String>>,
}

/// What a token allows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Grants {
    /// The rights on whole databases.
    rights: Vec<(Databases, Rights)>,
    tables: Vec<(Databases, TableRule)>,
    /// Identifies the rights of a token that has rules for tables.
    pub(super) table_tag: Option<Owner>,
    /// Whether the token may also read past states.
    pub(super) allows_history: bool,
    /// See [`tidemark_protocol::Call::since_ms`].
    pub(super) since_ms: u64,
    /// The template from which the token's databases are created on first use.
    pub(super) template: Option<String>,
    /// The token has no permissions on a database whose tokens were rotated more often than this.
    pub(super) generation: Option<u32>,
    /// The app's name, if the token belongs to an end user.
    pub(super) app: Option<String>,
    /// The time when the token was issued, in milliseconds since 1970. It is 0 if the token does not say.
    pub(super) issued_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Databases {
    All,
    Named(String),
    Like(NamePattern),
}

impl PresentedClaims {
    /// Reads the claims of a token. Fails if it would get more than its issuer may have meant.
    pub(super) fn parse(json: &[u8]) -> Result<Self, String> {
        check_rights_are_in_place(&serde_json::from_slice(json).map_err(|it| it.to_string())?)?;
        serde_json::from_slice(json).map_err(|it| it.to_string())
    }

    /// Returns an identity that survives renewal of the token: its issuer and subject or, without a subject, all claims except the times.
    pub(crate) fn owner(&self) -> Owner {
        let identity = match self.sub.as_deref() {
            Some(subject) if !subject.is_empty() => {
                format!("subject {:?}", (self.others.get("iss"), subject))
            }
            Some(_) | None => {
                let others = self.others.iter().filter(|(name, _)| *name != "iat");
                let others: Vec<_> = others.collect();
                let grants = Grants {
                    issued_ms: 0,
                    since_ms: 0,
                    ..self.grants()
                };
                let allowed = (grants, self.query());
                format!("claims {:?}", (&self.jti, &self.aud, allowed, others))
            }
        };
        Owner::of(&identity)
    }

    /// Parses the claim `tidemark.query`, if the token has it.
    pub(super) fn query(&self) -> Option<Result<QueryGrant, String>> {
        let OwnClaim {
            query,
            rights,
            tables,
            ..
        } = self.tidemark.as_ref()?;
        let query = query.as_ref()?;
        Some(match rights.keys().next() {
            Some(right) => Err(format!("the right '{right}' may not stand beside it")),
            None if !tables.is_empty() => {
                Err("rules for tables may not stand beside it".to_owned())
            }
            None => QueryGrant::parse(query),
        })
    }

    /// Returns the token's rules for tables, or why a node cannot enforce them.
    pub(super) fn table_rules(&self) -> Result<Vec<(Databases, TableRule)>, String> {
        if let Some(own) = &self.tidemark {
            // An administrator could copy a database, or mint a token for all of it.
            if !own.tables.is_empty() && own.rights.contains_key(&Right::Administer) {
                return Err(
                    "a token with rules for tables may not have the right 'administer'".to_owned(),
                );
            }
            let of_database = |(name, rules): (&String, &Vec<TableRule>)| {
                Vec::from_iter(rules.iter().map(|it| (Databases::like(name), it.clone())))
            };
            return Ok(own.tables.iter().flat_map(of_database).collect());
        } else if self.others.get("permissions").is_some_and(names_an_action) {
            return Err("Turso's actions must be in the claim perm, not in permissions".to_owned());
        }
        let Some(claim) = self.others.get("perm").filter(|it| !it.is_null()) else {
            return Ok(Vec::new());
        };
        let rules = Vec::<TableRule>::deserialize(claim)
            .map_err(|error| format!("its claim perm is invalid: {error}"))?;
        let mut all = Vec::new();
        for (databases, rights) in self.rights() {
            for mut rule in rules.iter().cloned() {
                rule.actions.retain(|it| rights.has(it.right()));
                all.push((databases.clone(), rule));
            }
        }
        match all.is_empty() {
            true => Err("its claim perm allows nothing".to_owned()),
            false => Ok(all),
        }
    }

    pub(crate) fn grants(&self) -> Grants {
        let history = self.tidemark.as_ref().and_then(|own| own.history);
        let issued = self.others.get("iat").and_then(serde_json::Value::as_f64);
        let (rights, tables) = match self.table_rules() {
            // Our own rules add to the token's rights, and Turso's take their place.
            Ok(tables) if tables.is_empty() || self.tidemark.is_some() => (self.rights(), tables),
            tables => (Vec::new(), tables.unwrap_or_default()),
        };
        Grants {
            table_tag: (!tables.is_empty()).then(|| Owner::of(&format!("{rights:?} {tables:?}"))),
            rights,
            tables,
            allows_history: history.unwrap_or(true),
            // A token without history sees none of the past, whenever it was made.
            since_ms: (self.tidemark.as_ref().and_then(|own| own.since))
                .unwrap_or((history == Some(false)).into()),
            template: self.tidemark.as_ref().and_then(|own| own.template.clone()),
            generation: self.tidemark.as_ref().and_then(|own| own.generation),
            app: None,
            issued_ms: issued.map_or(0, |it| NumericDate(it).unix_ms()),
        }
    }

    fn rights(&self) -> Vec<(Databases, Rights)> {
        if let Some(own) = &self.tidemark {
            let grants = own.rights.iter().flat_map(|(right, patterns)| {
                let grant = |pattern: &String| (Databases::like(pattern), Rights::from(*right));
                patterns.iter().map(grant)
            });
            return grants.collect();
        }
        // libSQL lets a token that may write change the schema too.
        if let Some(scopes) = &self.p {
            let scopes = [
                (&scopes.ro, Right::Read),
                (&scopes.roa, Right::Read),
                (&scopes.rw, Right::Schema),
                (&scopes.rwa, Right::Schema),
                (&scopes.ddl, Right::Schema),
            ];
            let scopes = scopes.into_iter();
            let grants = scopes.flat_map(|(scope, right)| {
                let names = scope.iter().flat_map(|scope| scope.ns.iter().flatten());
                names.map(move |name| (Databases::Named(name.clone()), right.into()))
            });
            return grants.collect();
        }
        let databases = match &self.id {
            Some(name) => Databases::Named(name.clone()),
            None => Databases::All,
        };
        let right = match self.a {
            Some(Kind::Read | Kind::AttachRead) => Right::Read,
            Some(Kind::Write) | None => Right::Schema,
        };
        vec![(databases, right.into())]
    }
}

/// Whether a `permissions` claim names a Turso action. Other issuers use that claim for unrelated purposes.
fn names_an_action(claim: &serde_json::Value) -> bool {
    let text = claim.to_string();
    TableAction::ALL
        .iter()
        .any(|action| text.contains(&action.to_string()))
}

impl Grants {
    /// Returns permission to read one database.
    pub(super) fn read(database: DatabaseId) -> Self {
        Self {
            rights: vec![(Databases::Named(database.to_string()), Right::Read.into())],
            // Allows cached results of past states. The GET handler itself refuses to compute uncached ones.
            allows_history: true,
            since_ms: 0,
            template: None,
            tables: Vec::new(),
            table_tag: None,
            generation: None,
            app: None,
            issued_ms: 0,
        }
    }

    /// Returns the permissions with which an end user's named statements run. A visitor neither writes nor creates a database.
    pub(super) fn of_user(user: &User) -> Self {
        let (right, template) = match user.is_visitor() {
            true => (Right::Read, None),
            false => (Right::Write, user.app.template()),
        };
        Self {
            rights: vec![(Databases::Named(user.database.clone()), right.into())],
            allows_history: false,
            since_ms: 0,
            template: template.map(str::to_owned),
            tables: Vec::new(),
            table_tag: None,
            generation: None,
            app: Some(user.app.name.clone()),
            issued_ms: user.issued_ms,
        }
    }

    /// Returns the permissions that apply to every database.
    pub(crate) fn everywhere(&self) -> Rights {
        self.where_granted(|it| *it == Databases::All)
    }

    /// Returns the permissions that hold on at least one database.
    pub(crate) fn anywhere(&self) -> Rights {
        self.where_granted(|_| true)
    }

    /// Returns the names and UUIDs of the databases, or `None` if a grant has a pattern.
    pub(crate) fn names(&self) -> Option<Vec<&str>> {
        let names = self.all().map(|(databases, _)| match databases {
            Databases::Named(name) => Some(name.as_str()),
            Databases::All | Databases::Like(_) => None,
        });
        names.collect()
    }

    /// Returns the permissions on a database, by its name and by its UUID. Every request calls this, so it looks up the name and
    /// formats the UUID only if a grant can match them.
    pub(crate) fn of<'a>(
        &self,
        database: DatabaseId,
        name: impl FnOnce() -> Cow<'a, str>,
    ) -> Rights {
        if self
            .all()
            .all(|(databases, _)| *databases == Databases::All)
        {
            return self.everywhere();
        }
        let name = name();
        match self.can_match_uuid() {
            true => self.on(&[&name, &database.to_string()]),
            false => self.on_name(&name),
        }
    }

    /// Whether a grant can match a UUID.
    pub(crate) fn can_match_uuid(&self) -> bool {
        self.all().any(|(databases, _)| databases.may_be_id())
    }

    /// Returns the permissions that apply to every name that a pattern can match.
    pub(crate) fn on_all_of(&self, pattern: &NamePattern) -> Rights {
        self.where_granted(|databases| match databases {
            Databases::All => true,
            // In libSQL's claims a star is part of a name.
            Databases::Named(name) => pattern.parts() == std::slice::from_ref(name),
            Databases::Like(own) => own.covers(pattern),
        })
    }

    /// Returns the permissions on a database by its name and its UUID, in this order, or by one text that may be either.
    pub(crate) fn on(&self, names: &[&str]) -> Rights {
        match names {
            [name, uuid] => self.on_name(name).and(self.on(&[uuid])),
            _ => self.where_granted(|it| names.iter().any(|name| it.has(name))),
        }
    }

    /// Returns the permissions on a database of this name, which may look like a UUID.
    pub(crate) fn on_name(&self, name: &str) -> Rights {
        self.where_granted(|it| it.has_name(name))
    }

    /// Returns what the token may do with each table of a database.
    pub(super) fn on_tables(&self, database: DatabaseId, name: &str) -> TableRights {
        let uuid = database.to_string();
        let has = |it: &Databases| it.has_name(name) || it.has(&uuid);
        let whole = self.rights.iter().filter(|it| has(&it.0));
        let rules = self.tables.iter().filter(|it| has(&it.0)).map(|it| &it.1);
        TableRights::new(whole.fold(Rights::NONE, |all, it| all.and(it.1)), rules)
    }

    /// Returns each grant with its rights, which those of a rule for tables then limit.
    fn all(&self) -> impl Iterator<Item = (&Databases, Rights)> {
        let whole = self
            .rights
            .iter()
            .map(|(databases, rights)| (databases, *rights));
        whole.chain(
            self.tables
                .iter()
                .map(|(databases, rule)| (databases, rule.rights())),
        )
    }

    fn where_granted(&self, is_granted: impl Fn(&Databases) -> bool) -> Rights {
        let matching = self.all().filter(|(it, _)| is_granted(it));
        matching.fold(Rights::NONE, |rights, (_, more)| rights.and(more))
    }
}

impl Databases {
    /// Whether this can match a UUID.
    fn may_be_id(&self) -> bool {
        let is_part = |text: &String| text.bytes().all(|b| b.is_ascii_hexdigit() || b == b'-');
        match self {
            Self::All => false,
            Self::Named(name) => name.parse::<DatabaseId>().is_ok(),
            Self::Like(pattern) => {
                let parts = pattern.parts();
                let bytes = parts.iter().flat_map(|part| part.bytes());
                parts.iter().all(is_part)
                    && bytes.filter(u8::is_ascii_hexdigit).count() >= UUID_DIGITS_MIN
            }
        }
    }

    fn like(pattern: &str) -> Self {
        if !pattern.is_empty() && pattern.bytes().all(|byte| byte == b'*') {
            Self::All
        } else if pattern.contains('*') {
            Self::Like(NamePattern::unchecked(pattern))
        } else {
            Self::Named(pattern.to_owned())
        }
    }

    /// Whether this includes a text that is a name or a UUID.
    fn has(&self, name_or_id: &str) -> bool {
        self.has_name(name_or_id)
            && (*self == Self::All || self.may_be_id() || name_or_id.parse::<DatabaseId>().is_err())
    }

    fn has_name(&self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Named(own) => own == name,
            Self::Like(pattern) => pattern.matches(name),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn rights(claims: &str, names: &[&str]) -> Rights {
        let presented: PresentedClaims = serde_json::from_str(claims).unwrap();
        presented.grants().on(names)
    }

    #[test]
    fn name_of_hexadecimal_digits_needs_no_look_up() {
        for (text, is_id) in [
            ("db-1", false),
            ("0192f3a4-5b6c-7d8e-9fa0-b1c2d3e4f506", true),
        ] {
            assert_eq!(Databases::like(text).may_be_id(), is_id, "{text}");
        }
    }

    #[test]
    fn libsql_claims_allow_here_what_they_allow_there() {
        let (read, schema) = (Rights::from(Right::Read), Rights::from(Right::Schema));
        for (claims, shop, blog) in [
            ("{}", schema, schema),
            (r#"{"a":"ro"}"#, read, read),
            (r#"{"a":"rw"}"#, schema, schema),
            (r#"{"id":"shop"}"#, schema, Rights::NONE),
            (r#"{"id":"shop","a":"ro"}"#, read, Rights::NONE),
            (
                r#"{"id":"blog","a":"rw","p":{"ro":{"ns":["shop"]}}}"#,
                read,
                Rights::NONE,
            ),
            (
                r#"{"p":{"rw":{"ns":["shop"]},"roa":{"ns":["blog"]}}}"#,
                schema,
                read,
            ),
            (r#"{"p":{"ddl":{"ns":["shop"]}}}"#, schema, Rights::NONE),
            (r#"{"p":{}}"#, Rights::NONE, Rights::NONE),
            (r#"{"p":{"ro":{"ns":["*"]}}}"#, Rights::NONE, Rights::NONE),
        ] {
            assert_eq!(rights(claims, &["shop"]), shop, "{claims}");
            assert_eq!(rights(claims, &["blog"]), blog, "{claims}");
        }
    }

    #[test]
    fn rights_on_a_pattern_are_those_on_every_name_that_it_can_match() {
        for (claims, pattern, may_read) in [
            ("{}", "*", true),
            (r#"{"tidemark":{"read":["t-*"]}}"#, "t-eu-*", true),
            (r#"{"tidemark":{"read":["t-eu-*"]}}"#, "t-*", false),
            (r#"{"tidemark":{"read":["t-1"]}}"#, "t-1", true),
            (r#"{"tidemark":{"read":["t-1"]}}"#, "t-1*", false),
            (r#"{"tidemark":{"administer":["*"]}}"#, "t-*", false),
            (r#"{"id":"t-*"}"#, "t-*", false),
        ] {
            let presented: PresentedClaims = serde_json::from_str(claims).unwrap();
            let rights = presented.grants().on_all_of(&pattern.parse().unwrap());
            assert_eq!(rights.has(Right::Read), may_read, "{claims} {pattern}");
        }
    }

    #[test]
    fn own_claim_counts_alone_and_adds_up() {
        let claims = r#"{"a":"rw","tidemark":{"read":["*"],"write":["shop"],"administer":["s*"]}}"#;
        let rights = |name| rights(claims, &["0000-uuid", name]);
        assert_eq!(rights("blog"), Right::Read.into());
        let write = Rights::from(Right::Write);
        assert_eq!(rights("shop"), write.and(Right::Administer.into()));
        // A token with a permission that this version does not know is refused as a whole.
        let unknown = r#"{"tidemark":{"everything":["*"]}}"#;
        assert!(serde_json::from_str::<PresentedClaims>(unknown).is_err());
    }

    #[test]
    fn a_database_goes_by_its_name_and_by_its_uuid() {
        let id: DatabaseId = "5e0d5bd4-6d05-4b9f-9a73-0f3a1d2c4b5e".parse().unwrap();
        for (pattern, has) in [
            ("*", true),
            ("shop", true),
            ("s*p", true),
            ("5e0d5bd4-6d05-4b9f-9a73-0f3a1d2c4b5e", true),
            ("5e0d*-9a73-*", true),
            ("blog", false),
            ("5e0d5bd4", false),
            ("6e0d*-9a73-*", false),
            // Patterns for names, which this UUID happens to fit.
            ("*bd*", false),
            ("*-*", false),
        ] {
            let presented: PresentedClaims =
                serde_json::from_str(&format!(r#"{{"tidemark":{{"read":["{pattern}"]}}}}"#))
                    .unwrap();
            let rights = presented.grants().of(id, || Cow::Borrowed("shop"));
            assert_eq!(rights.has(Right::Read), has, "{pattern}");
        }
    }

    #[test]
    fn renewed_token_has_the_same_owner_and_no_other_token_has() {
        let owner = |claims| {
            serde_json::from_str::<PresentedClaims>(claims)
                .unwrap()
                .owner()
        };
        for (one, other, is_same) in [
            (r#"{"sub":"a","jti":"1"}"#, r#"{"sub":"a","jti":"2"}"#, true),
            (r#"{"iat":1,"exp":2}"#, r#"{"iat":3,"exp":4.5}"#, true),
            (r#"{"sub":"a"}"#, r#"{"sub":"b"}"#, false),
            (r#"{"sub":"a","iss":"x"}"#, r#"{"sub":"a"}"#, false),
            (r#"{"jti":"1"}"#, r#"{"jti":"2"}"#, false),
            (r#"{"user":1}"#, r#"{"user":2}"#, false),
            (r#"{"id":"shop"}"#, "{}", false),
        ] {
            assert_eq!(owner(one) == owner(other), is_same, "{one} {other}");
        }
    }

    #[test]
    fn revocation_outlasts_an_expiry_with_a_fraction() {
        let claims: Claims = serde_json::from_str(r#"{"exp":7.25,"iat":3}"#).unwrap();
        assert_eq!((claims.exp, claims.iat), (Some(8), Some(3)));
    }

    #[test]
    fn stars_stand_for_any_text_and_for_nothing_twice() {
        for (pattern, name, has) in [
            ("shop-*", "shop-eu", true),
            ("shop-*", "shop-", true),
            ("shop-*", "shop", false),
            ("*-eu", "shop-eu", true),
            ("a*a", "a", false),
            ("a*a", "aa", true),
            ("a*b*c", "a-b-b-c", true),
            ("a*b*c", "a-c", false),
            ("a*bc*c", "a-bc", false),
            ("shop", "shop2", false),
            ("*", "", true),
        ] {
            assert_eq!(Databases::like(pattern).has(name), has, "{pattern} {name}");
        }
    }
}
