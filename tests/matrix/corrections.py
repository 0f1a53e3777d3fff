"""The only differences that the `differential` rows accept: results of earlier releases that were wrong.

If the earlier result was merely different, restore it instead of listing it here.
"""

from tests.matrix.differences import STORES, Correction

# The session is closed without a commit, a rollback or a failure. A later exception cannot be foreseen.
CLOSING = ["close", "remove", "nothing", "close, exception", "exit with 0"]
CLOSING_ALSO_AFTER_A_SAVEPOINT = [*CLOSING, "savepoint released"]

BY_DEFAULT = ["after_the_statement"]

QUERIES_AND_SETTINGS = ["text WITH SELECT", "EXPLAIN", "SET", "PRAGMA"]
LOCKS = ["SELECT FOR UPDATE", "text SELECT FOR UPDATE", "LOCK TABLE"]
SELF_COMMITTING = ["DDL", "text WITH UPDATE"]  # except on PostgreSQL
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

ONE, TWO, TEN = (f"ConcurrencyLimit of {limit}" for limit in (1, 2, 10))
LIMITS = [ONE, TWO, TEN, "several"]
WITHOUT_REDIS = [store for store in STORES if store != "redis"]

RETURNING_THE_ROW = ["get", "instance"]
RETURNING_NO_INSTANCE = ["column", "no row", "text", "table", "advisory"]


def overtaken(workload, old, new, *, middleware=LIMITS, stores=STORES):
    return Correction(
        reason="A job under a ConcurrencyLimit with a free slot was overtaken by jobs that were dispatched later.",
        release="0.3.0",
        stores=stores,
        programs={"middleware": middleware, "workload": [workload]},
        old={"order": old},
        new={"order": new},
    )


def waited(workload, middleware, stores, *, in_0_2, in_0_3, now):
    """List a workload with more jobs than the limit. Those that wait in line are requeued when their turn comes."""
    backlog = Correction(
        reason="A backlog under one key delayed all later jobs.",
        release="0.2.0",
        stores=stores,
        programs={"middleware": middleware, "workload": [workload]},
        old={"order": in_0_2},
        new={"order": now},
    )
    heads = overtaken(workload, in_0_3, now, middleware=middleware, stores=stores)
    return [each for each in (backlog, heads) if each.old != each.new]


def in_one_push(workload):
    """List a workload that dispatches "1 a 2 3 b" together."""
    before = {"in_0_2": "1 a 2 3 b", "in_0_3": "a 1 b 2 3"}
    return [
        overtaken(workload, "a 1 b 2 3", "1 a 2 3 b", middleware=[TEN, "several"]),
        overtaken(workload, "a 1 b 2 3", "1 a 2 3 b", middleware=[TWO], stores=WITHOUT_REDIS),
        *waited(workload, [ONE], WITHOUT_REDIS, **before, now="1 2 a 3 b"),
        *waited(workload, [ONE, TWO], ["redis"], **before, now="1 a 2 b 3"),
    ]


def outdated(row, locks, stores):
    return [
        Correction(
            reason="A job's row kept its outdated values under a database lock, so updates were lost.",
            release=release,
            stores=stores,
            programs={"lock": locks},
            old={row: 1},
            new={row: 2},
        )
        for release in ("0.2.0", "0.3.0")
    ]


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
        reason="The same loss in a job that released itself, although a dispatch after a plain read was stored.",
        release="0.2.0",
        programs={
            "context": ["job"],
            "dispatch": BY_DEFAULT,
            "statement": ["SELECT FOR UPDATE"],
            "ending": ["release"],
        },
        **LOST_JOB,
    ),
    Correction(
        reason="The statement committed itself, so its effect was kept while its job was lost.",
        release="0.2.0",
        stores=[*WITH_SQLITE, "mariadb"],
        programs={"dispatch": BY_DEFAULT, "statement": SELF_COMMITTING, "ending": CLOSING},
        **LOST_JOB,
    ),
    *(
        Correction(
            reason="The same losses in a job, whose session is closed before teardown functions run.",
            release="0.2.0",
            stores=stores,
            programs={
                "context": ["job"],
                "dispatch": BY_DEFAULT,
                "statement": [*QUERIES_AND_SETTINGS, *LOCKS, *self_committing],
                "ending": ["commit on teardown"],
            },
            **LOST_JOB,
        )
        for stores, self_committing in [([*WITH_SQLITE, "mariadb"], SELF_COMMITTING), (["postgresql"], [])]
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
    overtaken("before_a_plain_job", "a 1 2 3", "1 2 3 a", middleware=[TEN, "several"]),
    *waited("before_a_plain_job", [TWO], STORES, in_0_2="1 2 3 a", in_0_3="a 1 2 3", now="1 2 a 3"),
    *waited("before_a_plain_job", [ONE], WITHOUT_REDIS, in_0_2="1 2 3 a", in_0_3="a 1 2 3", now="1 2 a 3"),
    *waited("before_a_plain_job", [ONE], ["redis"], in_0_2="1 2 3 a", in_0_3="a 1 2 3", now="1 a 2 3"),
    overtaken("with_a_key_each", "a 1 b 2 c 3", "1 a 2 b 3 c"),
    overtaken("one_after_the_other", "a 1 b 2 c 3", "1 a 2 b 3 c", stores=WITHOUT_REDIS),
    overtaken("one_after_the_other", "a 1 2 b c 3", "1 a 2 b 3 c", stores=["redis"]),
    *in_one_push("in_bulk"),
    *in_one_push("in_a_transaction"),
    overtaken("after_a_delayed_job", "a 2", "2 a"),
    overtaken("after_a_cancelled_job", "a 2", "2 a", middleware=[TWO, TEN, "several"]),
    *waited("after_a_cancelled_job", [ONE], STORES, in_0_2="2 a", in_0_3="a 2", now="a 2"),
    overtaken("after_a_failure", "a 1 b 2", "1 a 2 b", middleware=[TWO, TEN, "several"]),
    overtaken("after_a_failure", "a 1 b 2", "1 a 2 b", middleware=[ONE], stores=["redis"]),
    *waited("after_a_failure", [ONE], WITHOUT_REDIS, in_0_2="1 a 2 b", in_0_3="a 1 b 2", now="1 2 a b"),
    overtaken("while_the_first_is_running", "a 1 2", "1 a 2", middleware=[ONE, "several"]),
    overtaken("while_the_first_is_running", "a 1 2", "1 2 a", middleware=[TWO, TEN]),
    overtaken("in_a_batch", "a 1 c 2 b", "1 a 2 c b", middleware=[TWO, TEN, "several"]),
    overtaken("in_a_batch", "a 1 c 2 b", "1 a 2 c b", middleware=[ONE], stores=["redis"]),
    *waited("in_a_batch", [ONE], WITHOUT_REDIS, in_0_2="1 a 2 c b", in_0_3="a 1 c 2 b", now="1 2 a c b"),
    *outdated("first", RETURNING_THE_ROW, STORES),
    # Under REPEATABLE READ, which is MariaDB's default, a lock refreshes only the instances that it returns.
    *outdated("first", RETURNING_NO_INSTANCE, [*WITH_SQLITE, "postgresql"]),
    *outdated("second", ["refresh", *RETURNING_THE_ROW, *RETURNING_NO_INSTANCE], [*WITH_SQLITE, "postgresql"]),
    *(
        Correction(
            reason="A crash used an attempt of every job in the process, although only one of them had caused it.",
            release=release,
            stores=["sqlite"],
            programs={"max_attempts": ["2"], "threads": ["2"]},
            old={"culprit": [1, 2], "bystander": [1, 2]},
            new={"culprit": [1, 1], "bystander": [1, 1]},
        )
        for release in ("0.2.0", "0.3.0")
    ),
    Correction(
        reason="With threads, a job that was limited to one attempt ran twice after a crash.",
        release="0.4.0",
        stores=["sqlite"],
        programs={"max_attempts": ["1"], "threads": ["2"]},
        old={"culprit": [1, 1], "bystander": [1, 1], "failed": 0},
        new={"culprit": [1], "bystander": [1], "failed": 2},
    ),
]
