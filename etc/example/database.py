"""The application's own database: its customers, and the names of their attachments."""

import json
import sqlite3
import time
from uuid import uuid4

SCHEMA = """
PRAGMA secure_delete = ON;
-- A closed customer has no name, and keeps the row until their files are known to be erased.
CREATE TABLE IF NOT EXISTS customers (id TEXT PRIMARY KEY, name TEXT UNIQUE, closed_at REAL);
CREATE TABLE IF NOT EXISTS attachments (id TEXT PRIMARY KEY, customer TEXT NOT NULL, name TEXT NOT NULL);
CREATE INDEX IF NOT EXISTS attachments_by_customer ON attachments (customer);
"""


class Database:
    """A SQLite database. Your application has its own."""

    def __init__(self, path: str) -> None:
        connection = sqlite3.connect(path, autocommit=True, check_same_thread=False)
        connection.executescript(SCHEMA)
        self._execute = connection.execute

    def find_or_add(self, name: str) -> str:
        """Return the ID of the customer with this name. A name can be reused, but it then gets a new ID."""
        self._execute("INSERT OR IGNORE INTO customers (id, name) VALUES (?, ?)", (str(uuid4()), name))
        return str(self._execute("SELECT id FROM customers WHERE name = ?", (name,)).fetchone()[0])

    def name_of(self, customer: str | None) -> str | None:
        """Return a customer's name, or ``None`` if they are unknown or closed."""
        row = self._execute("SELECT name FROM customers WHERE id = ?", (customer,)).fetchone()
        return None if row is None else row[0]

    def close_account(self, customer: str) -> None:
        """End a customer's sessions, and delete everything but their ID."""
        self._execute("DELETE FROM attachments WHERE customer = ?", (customer,))
        self._execute("UPDATE customers SET name = NULL, closed_at = ? WHERE id = ?", (time.time(), customer))

    def closed_before(self, moment: float) -> list[str]:
        """Return the IDs of the customers who were closed before a Unix time."""
        return [row[0] for row in self._execute("SELECT id FROM customers WHERE closed_at < ?", (moment,))]

    def forget(self, customer: str) -> None:
        """Delete a closed customer's ID."""
        self._execute("DELETE FROM customers WHERE id = ?", (customer,))

    def add_attachment(self, customer: str, name: str) -> str:
        """Record an attachment's name, and return its new ID."""
        attachment = str(uuid4())
        self._execute("INSERT INTO attachments VALUES (?, ?, ?)", (attachment, customer, name))
        return attachment

    def trim_attachments(self, customer: str, stored: list[str]) -> None:
        """Delete the names whose file has not arrived, except the last 100. No quota limits those."""
        self._execute(
            """DELETE FROM attachments WHERE rowid IN (SELECT rowid FROM attachments WHERE customer = ?
            AND id NOT IN (SELECT value FROM json_each(?)) ORDER BY rowid DESC LIMIT -1 OFFSET 100)""",
            (customer, json.dumps(stored)),
        )

    def attachment_name(self, attachment: str) -> str:
        """Return an attachment's name, or its ID if the name is unknown."""
        row = self._execute("SELECT name FROM attachments WHERE id = ?", (attachment,)).fetchone()
        return attachment if row is None else str(row[0])

    def remove_attachment(self, attachment: str) -> None:
        """Delete an attachment's name."""
        self._execute("DELETE FROM attachments WHERE id = ?", (attachment,))
