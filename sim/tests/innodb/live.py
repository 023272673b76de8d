"""Shared helpers that read the locks and waits of a live MySQL or MariaDB in golden file format.

MySQL lists its locks in `performance_schema.data_locks`. MariaDB prints them in the InnoDB monitor
output, from which they are translated to MySQL's notation.
"""

import re

LEVELS = {
    "ru": "read uncommitted",
    "rc": "read committed",
    "rr": "repeatable read",
    "ser": "serializable",
}


class Tables:
    """The index columns of a database, used to decode the records that MariaDB prints."""

    def __init__(self, cursor, database):
        self.database = database
        cursor.execute(
            "select table_name, column_name, column_type, coalesce(character_set_name, '') "
            "from information_schema.columns where table_schema=%s",
            (database,),
        )
        self.types = {(t, c): (ty, cs) for t, c, ty, cs in cursor.fetchall()}
        cursor.execute(
            "select table_name, index_name, column_name, non_unique, nullable from information_schema.statistics "
            "where table_schema=%s order by table_name, index_name, seq_in_index",
            (database,),
        )
        self.indexes = {}
        unique = {}
        for t, i, c, non_unique, nullable in cursor.fetchall():
            self.indexes.setdefault((t, i), []).append(c)
            unique[(t, i)] = unique.get((t, i), True) and not non_unique and not nullable
        cursor.execute(
            "select t.name, i.name from information_schema.innodb_sys_indexes i "
            "join information_schema.innodb_sys_tables t using (table_id) where t.name like %s and i.type in (1,3)",
            (database + "/%",),
        )
        self.clustered = {name.split("/")[1]: index for name, index in cursor.fetchall()}

    def fields(self, table, index):
        """Returns the columns of an index record that appear in lock lists."""
        columns = self.indexes[(table, index)]
        key = self.clustered[table]
        if index == key:
            return columns
        if key == "GEN_CLUST_INDEX":
            return columns + [None]
        return columns + [c for c in self.indexes[(table, key)] if c not in columns]

    def decode(self, table, index, record):
        """Returns the fields of a record as MySQL displays them."""
        if index == "GEN_CLUST_INDEX":
            return "0x" + record[0]
        shown = []
        for column, field in zip(self.fields(table, index), record):
            if field is None:
                shown.append("NULL")
                continue
            kind, charset = self.types.get((table, column), ("row", ""))
            if "int" in kind:
                value = int(field, 16)
                shown.append(str(value if "unsigned" in kind else value - (1 << (len(field) * 4 - 1))))
            elif charset:
                text = bytes.fromhex(field).decode()
                shown.append("'" + (text.rstrip() if kind.startswith("char") else text) + "'")
            else:
                shown.append("0x" + field)
        return ", ".join(shown)


def monitor(cursor):
    """Returns the transactions in MariaDB's monitor output.

    Each has its connection ID, whether it is waiting for a row lock, and its output lines.
    """
    cursor.execute("show engine innodb status")
    text = cursor.fetchall()[0][2]
    text = text[text.find("LIST OF TRANSACTIONS") :]
    transactions = []
    for part in re.split(r"^---TRANSACTION ", text, flags=re.M)[1:]:
        part = part.split("--------\nFILE I/O")[0]
        connection = re.search(r"^(?:MariaDB|MySQL) thread id (\d+)", part, re.M)
        if connection:
            transactions.append((int(connection[1]), "\nLOCK WAIT" in part, part.split("\n")))
    return transactions


def mariadb_locks(cursor, tables):
    """Returns the sorted locks of every MariaDB connection."""
    return {connection: _monitor_locks(lines, tables) for connection, _, lines in monitor(cursor)}


def _monitor_locks(lines, tables):
    locks = []
    lock = record = None
    # The lock that a transaction is waiting for is also printed before its lock list.
    skipping = False
    for line in lines:
        if line.startswith("------- TRX HAS BEEN WAITING"):
            skipping = True
        elif line.startswith("------------------"):
            skipping = False
        if skipping:
            continue
        m = re.match(r"TABLE LOCK table `(\w+)`\.`(\w+)` trx id \d+ lock mode (\S+)", line)
        if m and m[1] == tables.database:
            waiting = " WAITING" if line.endswith("waiting") else ""
            locks.append(f'{m[2]} {m[3].replace("AUTO-INC", "AUTO_INC")}{waiting}')
            lock = record = None
            continue
        m = re.match(
            r"RECORD LOCKS space id \d+ page no \d+ n bits \d+ index (\S+) of table `(\w+)`\.`(\w+)` trx id \d+ "
            r"lock[ _]mode (\S+)(.*)",
            line,
        )
        if m:
            index, database, table, mode, rest = m.groups()
            record = None
            if "gap before rec" in rest:
                mode += ",GAP"
            elif "not gap" in rest:
                mode += ",REC_NOT_GAP"
            if "insert intention" in rest:
                mode += ",INSERT_INTENTION"
            lock = (table, index.strip("`"), mode, " WAITING" if "waiting" in rest else "")
            if database != tables.database:
                lock = None
            continue
        m = re.match(r"Record lock, heap no (\d+)(.*)", line)
        if m and lock:
            deleted = re.search(r"info bits (\d+)", m[2])
            mark = " (delmark)" if deleted and int(deleted[1]) & 32 else ""
            record = []
            locks.append((lock, None if m[1] == "1" else record, mark))
            continue
        m = re.match(r" \d+: (?:len \d+; hex ([0-9a-f]*)|SQL NULL)", line)
        if m and record is not None:
            record.append(m[1])
    out = []
    for lock in locks:
        if not isinstance(lock, str):
            (table, index, mode, waits), record, mark = lock
            data = "supremum pseudo-record" if record is None else tables.decode(table, index, record)
            lock = f"{table}.{index} {mode} {{{data}}}{mark}{waits}"
        out.append(lock)
    return sorted(out)


def mysql_locks(cursor, database):
    """Returns the sorted locks of every MySQL connection.

    An implicit lock that another session converted to an explicit one is listed under the thread
    of that session, so transactions are identified by their table locks.
    """
    cursor.execute(
        "select l.engine_transaction_id, t.processlist_id, l.lock_type, l.object_name, l.index_name, l.lock_mode, "
        "l.lock_data, l.lock_status from performance_schema.data_locks l "
        "join performance_schema.threads t on t.thread_id=l.thread_id where l.object_schema=%s",
        (database,),
    )
    rows = cursor.fetchall()
    owner = {row[0]: row[1] for row in rows if row[2] == "TABLE"}
    locks = {}
    for transaction, connection, _, table, index, mode, data, status in rows:
        line = table + (f".{index}" if index else "") + f" {mode}"
        if data is not None:
            line += f" {{{data}}}"
        if status == "WAITING":
            line += " WAITING"
        locks.setdefault(owner.get(transaction, connection), []).append(line)
    return {connection: sorted(lines) for connection, lines in locks.items()}
