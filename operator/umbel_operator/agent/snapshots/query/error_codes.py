"""Tells by a driver's codes whether an error passes by itself. A message can be in any language, so none is read."""

from collections.abc import Collection
from typing import Literal

Cause = Literal["outage", "refused login", "unclear"]

# The beginnings of SQLSTATE for a lost connection, a conflict with another transaction, too many connections, and a
# server that starts or shuts down.
OUTAGE_STATES = ("08", "40", "53300", "57P")
REFUSED_LOGIN_STATES = ("28", "3D")  # and for a wrong login, or a database that does not exist
MYSQL_OUTAGES = {1040, 1047, 1053, 1203, 1205, 1213, 1226, 1927, 2002, 2003, 2005, 2006, 2013}
# A wrong or expired password, a locked account, a host that may not connect, or a database that does not exist.
MYSQL_REFUSED_LOGINS = {1044, 1045, 1049, 1129, 1130, 1698, 1820, 1862, 3118, 3955, 4150, 4151}
OUTAGES: dict[str, Collection[int | str]] = {
    "mysql": MYSQL_OUTAGES,
    "mariadb": MYSQL_OUTAGES,
    "mssql": {1205, 20002, 20003, 20009, "08001", "08S01", "HYT00"},  # of pymssql, and then of ODBC
    "oracle": {"DPY-4011", "DPY-6001", "DPY-6005", "ORA-01033", "ORA-01034", "ORA-12170", "ORA-12514", "ORA-12541"},
    "sqlite": {"SQLITE_BUSY", "SQLITE_BUSY_RECOVERY", "SQLITE_LOCKED"},
}
REFUSED_LOGINS: dict[str, Collection[int | str]] = {
    "mysql": MYSQL_REFUSED_LOGINS,
    "mariadb": MYSQL_REFUSED_LOGINS,
    "mssql": {18456, 18486, 18487, 18488, "28000"},
    "oracle": {"ORA-01017", "ORA-28000", "ORA-28001"},
    "sqlite": {"SQLITE_CANTOPEN", "SQLITE_NOTADB"},
}


def find_cause(error: BaseException, dialect: str) -> Cause:
    """Classifies a database error as a refused login, an outage or unclear.

    Args:
        error: The driver's own exception.
        dialect: SQLAlchemy's name for the database.
    """
    code = _code_of(error)
    state = str(getattr(error, "sqlstate", None) or getattr(error, "pgcode", None) or "")
    if code in REFUSED_LOGINS.get(dialect, ()) or state.startswith(REFUSED_LOGIN_STATES):
        return "refused login"
    # A driver in pure Python has its socket's error behind its own.
    is_unreachable = isinstance(error.__cause__ or error.__context__, ConnectionError | TimeoutError)
    if code in OUTAGES.get(dialect, ()) or state.startswith(OUTAGE_STATES) or is_unreachable:
        return "outage"
    return "unclear"


def _code_of(error: BaseException) -> int | str | None:
    """Returns the driver's error code, or None.

    Most drivers give it as the first argument. That is a pair in pymssql, and an object in oracledb.
    """
    first = error.args[0] if error.args else None
    if isinstance(first, tuple) and first:
        first = first[0]
    code = getattr(error, "sqlite_errorname", None) or getattr(first, "full_code", first)
    return code if isinstance(code, int | str) else None
