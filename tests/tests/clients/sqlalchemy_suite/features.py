"""Chooses the tests of SQLAlchemy's suite. A file and a node get the same ones."""

from sqlalchemy.testing import exclusions
from sqlalchemy.testing.requirements import SuiteRequirements

# SQLite has these, beyond the least that the suite expects.
PRESENT = [
    "autocommit",
    "computed_columns",
    "computed_columns_reflect_persisted",
    "computed_columns_stored",
    "computed_columns_virtual",
    "ctes",
    "ctes_with_update_delete",
    "except_",
    "foreign_key_constraint_name_reflection",
    "foreign_key_constraint_option_reflection_ondelete",
    "foreign_key_constraint_option_reflection_onupdate",
    "infinity_floats",
    "intersect",
    "json_type",
    "nullsordering",
    "reflects_pk_names",
    "regexp_match",
    "tuple_in",
    "update_from",
    "views",
    "window_functions",
]

# These work on a file but not at a node, and each failure would leave rows or tables behind that fail the later tests.
ABSENT = [
    # A second schema is an attached file, and a node refuses ATTACH.
    "schemas",
    # The driver closes its stream after a SAVEPOINT outside a transaction, which loses the savepoint.
    "savepoints",
    # The driver refuses to send CREATE TEMPORARY TABLE.
    "temporary_tables",
    "temp_table_reflection",
]


class Features(SuiteRequirements):
    pass


for name in PRESENT + ABSENT:
    assert hasattr(SuiteRequirements, name), name
    rule = exclusions.open if name in PRESENT else exclusions.closed
    setattr(Features, name, property(lambda _, rule=rule: rule()))
