"""The only differences that the `differential` rows accept: results of earlier releases that were wrong.

If the earlier result was merely different, restore it instead of listing it here.
"""

from tests.matrix.differences import Correction

# The session is closed without a commit, a rollback or a failure. A later exception cannot be foreseen.
CLOSING = ["close", "remove", "nothing", "close, exception", "exit with 0"]
CLOSING_ALSO_AFTER_A_SAVEPOINT = [*CLOSING, "savepoint released"]

BY_DEFAULT = ["after_the_statement"]

QUERIES_AND_SETTINGS = ["text WITH SELECT", "EXPLAIN", "SET", "PRAGMA"]
LOCKS = ["SELECT FOR UPDATE", "text SELECT FOR UPDATE", "LOCK TABLE"]
WRITES_OF_NO_ROW = [
    "UPDATE of no row",
    "DELETE of no row",
    "text INSERT of no row",
    "text UPDATE of no row",
    "text DELETE of no row",
]

# With the fake and Redis, the app's own data is in SQLite.
WITH_SQLITE = ["sqlite", "fake", "redis"]

LOST_JOB = {"old": {"jobs": 0}, "new": {"jobs": 1}}
UNWANTED_JOB = {"old": {"jobs": 1}, "new": {"jobs": 0}}

CORRECTIONS = [
    Correction(
        reason="A program that only read or changed a setting has nothing to commit, but lost its job.",
        release="0.2.0",
        programs={"dispatch": BY_DEFAULT, "statement": QUERIES_AND_SETTINGS, "ending": CLOSING_ALSO_AFTER_A_SAVEPOINT},
        **LOST_JOB,
    ),
    Correction(
        reason="A program that took a lock and attempted no write has nothing to commit, but lost its job.",
        release="0.2.0",
        programs={"dispatch": BY_DEFAULT, "statement": LOCKS, "ending": CLOSING_ALSO_AFTER_A_SAVEPOINT},
        **LOST_JOB,
    ),
    Correction(
        reason="The same two losses in a job, whose session is closed before teardown functions run.",
        release="0.2.0",
        programs={
            "context": ["job"],
            "dispatch": BY_DEFAULT,
            "statement": [*QUERIES_AND_SETTINGS, *LOCKS],
            "ending": ["commit on teardown"],
        },
        **LOST_JOB,
    ),
    Correction(
        reason="The statement committed itself, so its effect was kept while its job was lost.",
        release="0.2.0",
        stores=[*WITH_SQLITE, "mariadb"],
        programs={"dispatch": BY_DEFAULT, "statement": ["DDL", "text WITH UPDATE"], "ending": CLOSING},
        **LOST_JOB,
    ),
    Correction(
        reason="PostgreSQL answers the COMMIT of an aborted transaction with a rollback, but the job was stored.",
        release="0.2.0",
        stores=["postgresql"],
        programs={
            "context": ["request"],
            "dispatch": ["with_after_commit_true", "first_in_an_after_commit_block"],
            "statement": ["failed SELECT"],
            "ending": ["commit"],
        },
        old={"jobs": 1, "error": None, "end": 200},
        new={"jobs": 0, "error": "StoreRefused", "end": 500},
    ),
    Correction(
        reason="A write that matched no row let the job be stored without the commit, which the program withheld.",
        release="0.3.0",
        programs={"dispatch": BY_DEFAULT, "statement": WRITES_OF_NO_ROW, "ending": CLOSING_ALSO_AFTER_A_SAVEPOINT},
        **UNWANTED_JOB,
    ),
    Correction(
        reason="A repeated event that the program did not commit dispatched its job again.",
        release="0.3.0",
        stores=[*WITH_SQLITE, "mariadb"],
        programs={
            "dispatch": BY_DEFAULT,
            "statement": ["ON CONFLICT DO NOTHING of no row"],
            "ending": CLOSING_ALSO_AFTER_A_SAVEPOINT,
        },
        **UNWANTED_JOB,
    ),
]
