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
INSERT INTO "flask_jobs" VALUES(1,1,1.79828463655601978295e+09,NULL,1,NULL,NULL,'01a2b000-0000-7000-8000-000000000001','stored.waits','default',0,0,0,0,1.79828463545600032809e+09,NULL,NULL,'[["released", 1798284635.5057411, 1, "yielded at a checkpoint, waiting for ''paid'' until 2126-01-01T12:00:00Z\u001fafter 0.042 s", 1798284636.5057411]]',NULL,NULL,'{"v":1,"job":"stored.waits","jv":1,"fields":{},"meta":{"options":{"data":"{\"owner\": \"ann\", \"budget\": {\"$decimal\": \"19.90\"}}"}}}.1fQJkEfcgpWx2F6KFpMHdTEcubK3pwZcEYN5FtpUx-Q');
INSERT INTO "flask_jobs" VALUES(2,0,0.0,'',0,NULL,NULL,'01a2b000-0000-7000-8000-000000000002','stored.double','later',0,0,0,0,1.79828463555899715426e+09,NULL,NULL,NULL,NULL,NULL,'{"v":1,"job":"stored.double","jv":1,"fields":{"number":21},"meta":{"options":{"keep_result":3153600000.0,"data":"{\"owner\": \"ann\", \"budget\": {\"$decimal\": \"19.90\"}}"}}}.ev_QNZUr3PsHHnlLonmsUl9pRaJhgog_aRpLbRXw24Q');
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
INSERT INTO "flask_jobs_ended" VALUES(1,'01a2b000-0000-7000-8000-000000000001','release 1:01a2b21d-ed40-7000-a5a6-06915a8effcd',1.7982846355550141334e+09,0.0);
INSERT INTO "flask_jobs_ended" VALUES(2,'01a2b000-0000-7000-8000-000000000003',NULL,1.79828463558100461964e+09,1.79828823555899715421e+09);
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
INSERT INTO "flask_jobs_notes" VALUES('ended-jobs','01a2b000-0000-7000-8000-000000000003',1.79828463558901095395e+09,4.95188463558901119246e+09,'{"v":1,"key":"{}.WNmzjKb03wzXWfqkaG7vOiQFbA6HEjyErVswGitgH0E","first_id":"01a2b000-0000-7000-8000-000000000003","name":"stored.double","pushed_at":1798284635.5589972,"revision":0,"attempt":0,"steps":{},"cursors":{},"progress":null,"finished":false,"is_sensitive":false,"has_value":false,"value":null,"blocking":[],"has_committed":false,"queue":"later","started_at":null,"ended_at":1798284635.588871,"meta":{"owner":"ann","budget":{"$decimal":"19.90"}},"meta_updates":{},"is_status_only":false,"end_reason":"cancelled"}.-aWMwIBQF_RyQTvZQjtfWh3vIDMFeIPEY8rL_L3z3dY');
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
INSERT INTO "flask_jobs_records" VALUES('01a2b000-0000-7000-8000-000000000001','01a2b000-0000-7000-8000-000000000001',NULL,'01a2b21d-ed79-7000-b5d4-6c611c2919b6',4.92354720000773239153e+09,'{"v":1,"key":"{}.WNmzjKb03wzXWfqkaG7vOiQFbA6HEjyErVswGitgH0E","first_id":"01a2b000-0000-7000-8000-000000000001","name":"stored.waits","pushed_at":1798284635.4560003,"revision":4,"attempt":1,"steps":{"invoice":7},"cursors":{"$wait:paid":[1798284635.505179,4922942400.0]},"progress":null,"finished":false,"is_sensitive":false,"has_value":false,"value":null,"blocking":[],"has_committed":false,"queue":"default","started_at":1798284635.463355,"ended_at":null,"meta":{"owner":"ann","budget":{"$decimal":"19.90"}},"meta_updates":{"stage":"invoiced"},"is_status_only":false,"end_reason":null}.hi5vBDUeo3ZjW8rBVzFw8vIlOAARmBFZYDdM7UCTtvs');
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
