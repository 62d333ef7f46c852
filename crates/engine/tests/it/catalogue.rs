//! Reading the catalogue incrementally must give the same result as reading all of it.

use tidemark_catalogue::changes::CHANGES_SCHEMA;
use tidemark_catalogue::settings::{BOOKMARK_KEY, PRIMARY_REGION};
use tidemark_catalogue::{
    Catalogue, CatalogueError, CatalogueReader, CatalogueReading, first_schema,
};
use tidemark_protocol::node::ListDatabases;
use tidemark_protocol::render::RowCollector;
use tidemark_protocol::{LocalId, Value};

use crate::support::{Node, soon, with};

/// Maximum number of changes that the catalogue retains.
const KEPT_MAX: i64 = 1024 + 255;

fn read(node: &Node, reader: CatalogueReader) -> CatalogueReading {
    let query = |statement| {
        let mut collected = RowCollector::default();
        let read = node.database.read(&[statement], &soon(), &mut collected);
        Ok::<_, CatalogueError>(read.map(|_| collected.rows).unwrap())
    };
    reader.read(query).unwrap()
}

fn whole(node: &Node) -> Catalogue {
    let reading = read(node, CatalogueReader::default());
    let CatalogueReading::Whole(catalogue) = reading else {
        panic!("{reading:?}");
    };
    catalogue
}

fn take_changes(node: &Node, known: &mut Catalogue) {
    let reading = read(node, CatalogueReader::since(known.changes().unwrap()));
    let CatalogueReading::Changes(changes) = reading else {
        panic!("{reading:?}");
    };
    known.apply(&changes);
}

fn make() -> Node {
    let mut node = Node::new();
    node.commit(&first_schema());
    let settings = vec![
        Value::Text(BOOKMARK_KEY.to_owned()),
        Value::Blob(vec![7; 16]),
        Value::Text(PRIMARY_REGION.to_owned()),
        Value::Text("WEUR".to_owned()),
    ];
    commit(
        &mut node,
        "INSERT INTO settings VALUES (?, ?), (?, ?)",
        settings,
    );
    node
}

fn commit(node: &mut Node, sql: &str, params: Vec<Value>) {
    let (transaction, _) = node.try_execute(&[with(sql, params)]).unwrap();
    if let Some(transaction) = transaction {
        let next = transaction.header().next.seq;
        node.owner.apply_pending(next).unwrap();
    }
}

fn insert(node: &mut Node, number: u64) {
    let id = LocalId::from_bytes(u128::from(number).to_be_bytes());
    let sql = "INSERT INTO databases(uuid, name, created_at, replicated) VALUES (?, ?, 'now', 1)";
    let params = vec![
        Value::Text(id.to_string()),
        // Names are reused.
        Value::Text(format!("name {}", number % 50)),
    ];
    commit(node, sql, params);
}

#[track_caller]
fn assert_same(changed: &Catalogue, whole: &Catalogue) {
    let entries = |catalogue: &Catalogue| catalogue.entries().cloned().collect::<Vec<_>>();
    assert_eq!(entries(changed), entries(whole));
    assert_eq!(changed.len(), whole.len());
    assert_eq!(changed.changes(), whole.changes());
}

#[test]
fn reading_changes_gives_what_reading_everything_gives() {
    let mut node = make();
    node.commit(CHANGES_SCHEMA);
    let mut known = whole(&node);
    assert_eq!(known.changes(), Some(0));
    let mut random = 1_u64;
    for number in 0..1500 {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        let name = format!("name {}", number % 50);
        let name = || vec![Value::Text(name.clone())];
        // Delete any database that already has the name.
        commit(&mut node, "DELETE FROM databases WHERE name = ?", name());
        insert(&mut node, number);
        if random >> 62 == 0 {
            let sql = "UPDATE databases SET replicated = 0 WHERE name = ?";
            commit(&mut node, sql, name());
        }
        if random >> 61 == 1 {
            commit(&mut node, "DELETE FROM databases WHERE name = ?", name());
        }
        // Read only sometimes, so that one read covers several changes, even to the same database.
        if random >> 60 < 6 {
            take_changes(&node, &mut known);
            assert_same(&known, &whole(&node));
        }
    }
    let (_, rows) = node
        .try_execute(&[with("SELECT count(*) FROM changes", vec![])])
        .unwrap();
    let kept = rows.integer();
    assert!(
        (1024..=KEPT_MAX).contains(&kept),
        "{kept} changes are on record"
    );
    let lost = read(&node, CatalogueReader::since(1));
    assert!(matches!(lost, CatalogueReading::Lost), "{lost:?}");
}

#[test]
fn catalogue_without_numbered_changes_is_read_whole_until_it_has_them() {
    let mut node = make();
    insert(&mut node, 1);
    let old = whole(&node);
    assert_eq!((old.len(), old.changes()), (1, None));
    node.commit(CHANGES_SCHEMA);
    let mut known = whole(&node);
    assert_eq!((known.len(), known.changes()), (1, Some(0)));
    insert(&mut node, 2);
    take_changes(&node, &mut known);
    assert_same(&known, &whole(&node));
}

/// A database that a piece leaves out would look deleted, and lose its files.
#[test]
fn catalogue_of_several_pieces_is_read_whole_and_listed_in_pages() {
    const COUNT: u64 = 2 * 4096;
    let mut node = make();
    let sql = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 8192) \
               INSERT INTO databases(uuid, name, created_at, replicated) \
               SELECT printf('00000000-0000-7000-8000-%012x', i * 7919 % 8209), iif(i = 1, '/unfinished', printf('t%04d', i)), 'now', 1 FROM n";
    commit(&mut node, sql, vec![]);
    let catalogue = whole(&node);
    assert_eq!(catalogue.ids().count() as u64, COUNT);

    let page = |list: ListDatabases| {
        let (entries, total) = catalogue.page(&ListDatabases { limit: 2, ..list });
        (
            Vec::from_iter(entries.iter().map(|it| it.name.as_str())),
            total,
        )
    };
    let (all, text) = (ListDatabases::default, |text: &str| Some(text.to_owned()));
    assert_eq!(page(all()), (vec!["t0002", "t0003"], COUNT - 1));
    assert_eq!(
        page(ListDatabases {
            offset: COUNT - 2,
            ..all()
        }),
        (vec!["t8192"], COUNT - 1)
    );
    assert_eq!(
        page(ListDatabases {
            offset: u64::MAX,
            ..all()
        }),
        (vec![], COUNT - 1)
    );
    let later = ListDatabases {
        after: text("t8100"),
        offset: 1,
        ..all()
    };
    assert_eq!(page(later.clone()), (vec!["t8102", "t8103"], 92));
    assert_eq!(
        page(ListDatabases {
            name: text("t819"),
            ..later
        }),
        (vec!["t8191", "t8192"], 3)
    );
    let uuid = catalogue.find("t0007").unwrap().uuid.to_string();
    let only = ["t0009", &uuid, "t0007", "/unfinished", "absent"].map(str::to_owned);
    assert_eq!(
        page(ListDatabases {
            only: Some(only.into()),
            ..all()
        }),
        (vec!["t0007", "t0009"], 2)
    );
}
