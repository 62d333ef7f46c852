"""Runs SQLAlchemy's suite on the database of `--dburi`, and writes each test's outcome to `outcomes.json`."""

import json
from importlib import import_module
from pathlib import Path

import pytest
from sqlalchemy.testing import provision

pytest.register_assert_rewrite("sqlalchemy.testing.assertions")
pytest_plugins = ["sqlalchemy.testing.plugin.pytestplugin"]

# SQLAlchemy's own hooks for SQLite take the URL for a file's name, and attach a second file. Load them, and then replace them.
import_module("sqlalchemy.dialects.sqlite.provision")
provision.generate_driver_url.for_db("sqlite")(lambda url, *_: url)
for hook in (provision.post_configure_engine, provision.post_configure_testing_engine):
    hook.for_db("sqlite")(lambda *_: None)

outcomes = {}


def pytest_runtest_logreport(report):
    # The names of classes end with the dialect and SQLite's version.
    _, group, test = report.nodeid.split("::", 2)
    name = f"{group.split('_sqlite+')[0]}::{test}"
    if report.failed:
        outcomes[name] = f"failed\n{report.longrepr.reprcrash.message}"
    elif report.skipped or report.when == "call":
        outcomes[name] = report.outcome


def pytest_terminal_summary():
    Path("outcomes.json").write_text(json.dumps(outcomes))
