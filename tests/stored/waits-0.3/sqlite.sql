BEGIN TRANSACTION;
CREATE TABLE flask_jobs (
	seq INTEGER NOT NULL, 
	state SMALLINT NOT NULL, 
	at DOUBLE NOT NULL, 
	token VARCHAR(64), 
	alone BOOLEAN DEFAULT 0 NOT NULL, 
	progress TEXT, 
	key_until DOUBLE, 
	id VARCHAR(36) NOT NULL, 
	name VARCHAR(120) NOT NULL, 
	queue VARCHAR(80) NOT NULL, 
	attempts INTEGER DEFAULT '0' NOT NULL, 
	errors INTEGER DEFAULT '0' NOT NULL, 
	releases INTEGER DEFAULT '0' NOT NULL, 
	interruptions INTEGER DEFAULT '0' NOT NULL, 
	pushed_at DOUBLE NOT NULL, 
	retry_until DOUBLE, 
	retried_from VARCHAR(36), 
	history TEXT, 
	ties TEXT, 
	unique_key VARCHAR(64), 
	body TEXT NOT NULL, 
	PRIMARY KEY (seq), 
	CONSTRAINT uq_flask_jobs_id UNIQUE (id)
);
INSERT INTO "flask_jobs" VALUES(1,1,4.92294240007731437672e+09,NULL,1,NULL,NULL,'01a2b000-0000-7000-8000-000000000004','stored.remind','reminders',0,0,0,0,1798349602.708,NULL,NULL,'[["released", 1798349602.8010187, 1, "yielded at a checkpoint, waiting for ''trial'' until 2126-01-01T12:00:00Z\u001fafter 0.089 s", 4922942400.000348]]',NULL,NULL,'{"v":1,"job":"stored.remind","jv":1,"fields":{},"meta":{}}.lYBjWOgs3jRPlUKxWCirvsfpUo29ny1Z3XPGkICbj6g');
INSERT INTO "flask_jobs" VALUES(2,1,1.79834960394400739666e+09,NULL,1,NULL,NULL,'01a2b000-0000-7000-8000-000000000005','stored.export','exports',0,0,0,0,1.79834960288599133484e+09,NULL,NULL,'[["released", 1798349602.9379673, 1, "yielded at a checkpoint, waiting for ''approved'' until 2126-01-01T12:00:00Z\u001fafter 0.051 s", 1798349603.9379673]]',NULL,NULL,'{"v":1,"job":"stored.export","jv":1,"fields":{},"meta":{}}.4Dwt0tU6mvz306NXgj3nhRbC7jpVQCUlnI6L1dhCQmw');
CREATE TABLE flask_jobs_batches (
	id VARCHAR(36) NOT NULL, 
	name TEXT NOT NULL, 
	total INTEGER NOT NULL, 
	pending INTEGER NOT NULL, 
	done INTEGER NOT NULL, 
	failed INTEGER NOT NULL, 
	skipped INTEGER NOT NULL, 
	allow_failures BOOLEAN NOT NULL, 
	created_at DOUBLE NOT NULL, 
	cancelled_at DOUBLE, 
	finished_at DOUBLE, 
	callbacks INTEGER NOT NULL, 
	PRIMARY KEY (id)
);
CREATE TABLE flask_jobs_bookings (
	owner VARCHAR(36) NOT NULL, 
	name VARCHAR(100) NOT NULL, 
	"key" VARCHAR(100) NOT NULL, 
	number BIGINT NOT NULL, 
	reopens BIGINT NOT NULL, 
	until DOUBLE NOT NULL, 
	PRIMARY KEY (owner, name, "key")
);
CREATE TABLE flask_jobs_chains (
	id VARCHAR(36) NOT NULL, 
	total INTEGER NOT NULL, 
	link INTEGER NOT NULL, 
	job_id VARCHAR(36) NOT NULL, 
	created_at DOUBLE NOT NULL, 
	PRIMARY KEY (id)
);
CREATE TABLE flask_jobs_ended (
	seq INTEGER NOT NULL, 
	id VARCHAR(36) NOT NULL, 
	settlement VARCHAR(100), 
	at DOUBLE NOT NULL, 
	until DOUBLE NOT NULL, 
	PRIMARY KEY (seq)
);
INSERT INTO "flask_jobs_ended" VALUES(1,'01a2b000-0000-7000-8000-000000000004','release 1:01a2b5fd-3f95-7000-9025-0d0d95570070',1.7983496028770194053e+09,0.0);
INSERT INTO "flask_jobs_ended" VALUES(2,'01a2b000-0000-7000-8000-000000000005','release 2:01a2b5fd-4047-7000-bb3d-b49adb2ac967',1.79834960294400739667e+09,0.0);
CREATE TABLE flask_jobs_failed (
	seq INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT, 
	failed_at DOUBLE NOT NULL, 
	hook VARCHAR(10) NOT NULL, 
	error_type TEXT NOT NULL, 
	error_message TEXT NOT NULL, 
	error_traceback TEXT NOT NULL, 
	error_causes TEXT NOT NULL, 
	cause VARCHAR(16), 
	id VARCHAR(36) NOT NULL, 
	name VARCHAR(120) NOT NULL, 
	queue VARCHAR(80) NOT NULL, 
	attempts INTEGER DEFAULT '0' NOT NULL, 
	errors INTEGER DEFAULT '0' NOT NULL, 
	releases INTEGER DEFAULT '0' NOT NULL, 
	interruptions INTEGER DEFAULT '0' NOT NULL, 
	pushed_at DOUBLE NOT NULL, 
	retry_until DOUBLE, 
	retried_from VARCHAR(36), 
	history TEXT, 
	ties TEXT, 
	unique_key VARCHAR(64), 
	body TEXT NOT NULL
);
CREATE TABLE flask_jobs_limits (
	"key" VARCHAR(100) NOT NULL, 
	amount INTEGER NOT NULL, 
	frontier BIGINT NOT NULL, 
	last BIGINT NOT NULL, 
	until DOUBLE NOT NULL, 
	PRIMARY KEY ("key")
);
CREATE TABLE flask_jobs_locks (
	"key" VARCHAR(100) NOT NULL, 
	place INTEGER NOT NULL, 
	holder VARCHAR(100) NOT NULL, 
	job_id VARCHAR(36) NOT NULL, 
	seq BIGINT, 
	token VARCHAR(64), 
	until DOUBLE NOT NULL, 
	PRIMARY KEY ("key", place)
);
CREATE TABLE flask_jobs_notes (
	kind VARCHAR(150) NOT NULL, 
	"key" VARCHAR(150) NOT NULL, 
	at DOUBLE NOT NULL, 
	until DOUBLE NOT NULL, 
	text TEXT NOT NULL, 
	PRIMARY KEY (kind, "key")
);
CREATE TABLE flask_jobs_partitions (
	number DOUBLE NOT NULL, 
	queue VARCHAR(80) NOT NULL, 
	first VARCHAR(36), 
	stops BOOLEAN, 
	PRIMARY KEY (number)
);
CREATE TABLE flask_jobs_paused (
	queue VARCHAR(80) NOT NULL, 
	until DOUBLE, 
	PRIMARY KEY (queue)
);
CREATE TABLE flask_jobs_planned (
	owner VARCHAR(36) NOT NULL, 
	role VARCHAR(10) NOT NULL, 
	place INTEGER NOT NULL, 
	push TEXT NOT NULL, 
	PRIMARY KEY (owner, role, place)
);
CREATE TABLE flask_jobs_records (
	job_id VARCHAR(36) NOT NULL, 
	first_id VARCHAR(36) NOT NULL, 
	owner VARCHAR(36), 
	stamp VARCHAR(36) NOT NULL, 
	until DOUBLE NOT NULL, 
	text TEXT NOT NULL, 
	PRIMARY KEY (job_id)
);
INSERT INTO "flask_jobs_records" VALUES('01a2b000-0000-7000-8000-000000000004','01a2b000-0000-7000-8000-000000000004',NULL,'01a2b5fd-4000-7000-b8b0-b2293d0b24cb',4.92354720001573467266e+09,'{"v":1,"key":"{}.WNmzjKb03wzXWfqkaG7vOiQFbA6HEjyErVswGitgH0E","first_id":"01a2b000-0000-7000-8000-000000000004","name":"stored.remind","pushed_at":1798349602.708,"revision":3,"attempt":1,"steps":{"welcome":null},"cursors":{"$wait:trial":[1798349602.8000295,4922942400.0,1109233774,false]},"progress":null,"finished":false,"is_sensitive":false,"has_value":false,"value":null,"blocking":[],"has_committed":false,"queue":"reminders","started_at":1798349602.7124221,"ended_at":null,"meta":{},"meta_updates":{},"is_status_only":false,"end_reason":null,"run_seconds":0.08778190612792969,"step_times":[1798349602.799]}.A_UprsVgs9b9_Agbdc_Acu9qEAvCeMVTjhzhgrDdHqs');
INSERT INTO "flask_jobs_records" VALUES('01a2b000-0000-7000-8000-000000000005','01a2b000-0000-7000-8000-000000000005',NULL,'01a2b5fd-407f-7000-949d-b4c2054bbb8e',4.92354720000591468799e+09,'{"v":1,"key":"{}.WNmzjKb03wzXWfqkaG7vOiQFbA6HEjyErVswGitgH0E","first_id":"01a2b000-0000-7000-8000-000000000005","name":"stored.export","pushed_at":1798349602.8859913,"revision":4,"attempt":1,"steps":{},"cursors":{"pages":2,"$wait:approved":[1798349602.9364693,4922942400.0,1210629792,true]},"progress":null,"finished":false,"is_sensitive":false,"has_value":false,"value":null,"blocking":[],"has_committed":false,"queue":"exports","started_at":1798349602.887242,"ended_at":null,"meta":{},"meta_updates":{},"is_status_only":false,"end_reason":null,"run_seconds":0.049761056900024414,"step_times":[]}.I3wGzOUq9wtMRqRwIuWV7AbJG-QI8BNPKMxz2u6uUbc');
CREATE TABLE flask_jobs_schema (
	version INTEGER NOT NULL, 
	PRIMARY KEY (version)
);
INSERT INTO "flask_jobs_schema" VALUES(1);
CREATE TABLE flask_jobs_slices (
	"key" VARCHAR(100) NOT NULL, 
	number BIGINT NOT NULL, 
	taken INTEGER NOT NULL, 
	PRIMARY KEY ("key", number)
);
CREATE TABLE flask_jobs_tallies (
	"key" VARCHAR(100) NOT NULL, 
	count BIGINT NOT NULL, 
	until DOUBLE NOT NULL, 
	PRIMARY KEY ("key")
);
CREATE TABLE "order" (
	id INTEGER NOT NULL, 
	name VARCHAR(50), 
	PRIMARY KEY (id)
);
INSERT INTO "order" VALUES(1,'page 0');
INSERT INTO "order" VALUES(2,'page 1');
CREATE INDEX ix_flask_jobs_next ON flask_jobs (state, queue, at, seq);
CREATE UNIQUE INDEX uq_flask_jobs_key ON flask_jobs (unique_key) WHERE unique_key IS NOT NULL;
CREATE INDEX ix_flask_jobs_batches_finished ON flask_jobs_batches (finished_at);
CREATE INDEX ix_flask_jobs_bookings_until ON flask_jobs_bookings (until);
CREATE INDEX ix_flask_jobs_ended_id ON flask_jobs_ended (id);
CREATE INDEX ix_flask_jobs_failed_at ON flask_jobs_failed (failed_at);
CREATE INDEX ix_flask_jobs_failed_cause ON flask_jobs_failed (cause, seq);
CREATE INDEX ix_flask_jobs_failed_id ON flask_jobs_failed (id);
CREATE INDEX ix_flask_jobs_failed_name ON flask_jobs_failed (name, seq);
CREATE INDEX ix_flask_jobs_failed_queue ON flask_jobs_failed (queue, seq, name);
CREATE INDEX ix_flask_jobs_limits_until ON flask_jobs_limits (until);
CREATE INDEX ix_flask_jobs_locks_until ON flask_jobs_locks (until);
CREATE INDEX ix_flask_jobs_notes_at ON flask_jobs_notes (kind, at, "key");
CREATE INDEX ix_flask_jobs_notes_until ON flask_jobs_notes (until);
CREATE INDEX ix_flask_jobs_records_first ON flask_jobs_records (first_id);
CREATE INDEX ix_flask_jobs_records_owner ON flask_jobs_records (owner, first_id);
CREATE INDEX ix_flask_jobs_records_until ON flask_jobs_records (until);
CREATE INDEX ix_flask_jobs_tallies_until ON flask_jobs_tallies (until);
DELETE FROM "sqlite_sequence";
COMMIT;
