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
INSERT INTO "flask_jobs" VALUES(3,1,4922902800.002,NULL,1,NULL,NULL,'047a33a8-7800-7002-9394-2151b15c8d0f','stored.paced','default',0,0,1,0,4922899200.0,NULL,NULL,'[["released", 4922899200.0013485, 1, "the limit ''stored'' of 2 per hour is exhausted; the job is rescheduled for 2126-01-01T01:00:00Z", 4922902800.003348]]',NULL,NULL,'{"v":1,"job":"stored.paced","jv":1,"fields":{"word":"2"},"meta":{}}.Fz3uYr2dNtTVdkOMAZwOHogWROzGxu07whF2ZAT96WY');
INSERT INTO "flask_jobs" VALUES(4,1,4922902800.002,NULL,1,NULL,NULL,'047a33a8-7800-7003-8dcc-6f113910c37b','stored.paced','default',0,0,1,0,4922899200.0,NULL,NULL,'[["released", 4922899200.001743, 1, "the limit ''stored'' of 2 per hour is exhausted; the job is rescheduled for 2126-01-01T01:00:00Z", 4922902800.003743]]',NULL,NULL,'{"v":1,"job":"stored.paced","jv":1,"fields":{"word":"3"},"meta":{}}.xgYyEo55Q6ekjBX01OlzYZ9dW2dBU_9ZC4WGCcbhoCs');
INSERT INTO "flask_jobs" VALUES(5,1,4922906400.002,NULL,1,NULL,NULL,'047a33a8-7800-7004-b5d9-0b69090c9c48','stored.paced','default',0,0,1,0,4922899200.0,NULL,NULL,'[["released", 4922899200.001025, 1, "the limit ''stored'' of 2 per hour is exhausted; the job is rescheduled for 2126-01-01T02:00:00Z", 4922906400.003025]]',NULL,NULL,'{"v":1,"job":"stored.paced","jv":1,"fields":{"word":"4"},"meta":{}}.tC09q9pjmwsmPw3GxtblQLN9kTh9ccu6EGkacKfVCog');
INSERT INTO "flask_jobs" VALUES(6,1,4922906400.002,NULL,1,NULL,NULL,'047a33a8-7800-7005-9793-4b24227be5da','stored.paced','default',0,0,1,0,4922899200.0,NULL,NULL,'[["released", 4922899200.000845, 1, "the limit ''stored'' of 2 per hour is exhausted; the job is rescheduled for 2126-01-01T02:00:00Z", 4922906400.002845]]',NULL,NULL,'{"v":1,"job":"stored.paced","jv":1,"fields":{"word":"5"},"meta":{}}.QQg1IpCI_PWFt-mcYDKdyTreT-LQoU9SKLc8wybYARo');
INSERT INTO "flask_jobs" VALUES(7,1,4922910000.002,NULL,1,NULL,NULL,'047a33a8-7800-7006-9317-db50a8c74b50','stored.paced','default',0,0,1,0,4922899200.0,NULL,NULL,'[["released", 4922899200.000799, 1, "the limit ''stored'' of 2 per hour is exhausted; the job is rescheduled for 2126-01-01T03:00:00Z", 4922910000.002799]]',NULL,NULL,'{"v":1,"job":"stored.paced","jv":1,"fields":{"word":"6"},"meta":{}}.W54DgPH9X_b0OGKuo15kRadawTmskkLXbyqdOMRm5Oo');
INSERT INTO "flask_jobs" VALUES(8,1,4922910000.002,NULL,1,NULL,NULL,'047a33a8-7800-7007-b02b-20ff4d8c6a45','stored.paced','default',0,0,1,0,4922899200.0,NULL,NULL,'[["released", 4922899200.000948, 1, "the limit ''stored'' of 2 per hour is exhausted; the job is rescheduled for 2126-01-01T03:00:00Z", 4922910000.002948]]',NULL,NULL,'{"v":1,"job":"stored.paced","jv":1,"fields":{"word":"7"},"meta":{}}.h-J_Whu-pIe2QEWi5__EOTP-rUs4HbANTpJxE9I95wg');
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
INSERT INTO "flask_jobs_bookings" VALUES('047a33a8-7800-7002-9394-2151b15c8d0f','stored','stored/fixed/3600.0/',1367473,1367473,4922906400.0);
INSERT INTO "flask_jobs_bookings" VALUES('047a33a8-7800-7003-8dcc-6f113910c37b','stored','stored/fixed/3600.0/',1367473,1367473,4922906400.0);
INSERT INTO "flask_jobs_bookings" VALUES('047a33a8-7800-7004-b5d9-0b69090c9c48','stored','stored/fixed/3600.0/',1367474,1367474,4922910000.0);
INSERT INTO "flask_jobs_bookings" VALUES('047a33a8-7800-7005-9793-4b24227be5da','stored','stored/fixed/3600.0/',1367474,1367474,4922910000.0);
INSERT INTO "flask_jobs_bookings" VALUES('047a33a8-7800-7006-9317-db50a8c74b50','stored','stored/fixed/3600.0/',1367475,1367475,4922913600.0);
INSERT INTO "flask_jobs_bookings" VALUES('047a33a8-7800-7007-b02b-20ff4d8c6a45','stored','stored/fixed/3600.0/',1367475,1367475,4922913600.0);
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
INSERT INTO "flask_jobs_ended" VALUES(1,'047a33a8-7800-7000-b0d1-84a3e523c93c','ack 1:047a33a8-7800-7008-8bee-4310fad35148',4922899200.0,4922902800.0);
INSERT INTO "flask_jobs_ended" VALUES(2,'047a33a8-7800-7001-88ca-b94128778ee1','ack 2:047a33a8-7800-7009-bbfd-799eb4e83169',4922899200.0,4922902800.0);
INSERT INTO "flask_jobs_ended" VALUES(3,'047a33a8-7800-7002-9394-2151b15c8d0f','release 3:047a33a8-7800-700a-a162-488e06c598e3',4922899200.0,0.0);
INSERT INTO "flask_jobs_ended" VALUES(4,'047a33a8-7800-7003-8dcc-6f113910c37b','release 4:047a33a8-7800-700b-8f0f-610fb10798ff',4922899200.0,0.0);
INSERT INTO "flask_jobs_ended" VALUES(5,'047a33a8-7800-7004-b5d9-0b69090c9c48','release 5:047a33a8-7800-700c-9199-94d7ea1d23d7',4922899200.0,0.0);
INSERT INTO "flask_jobs_ended" VALUES(6,'047a33a8-7800-7005-9793-4b24227be5da','release 6:047a33a8-7800-700d-9539-76fcddb9c6f3',4922899200.0,0.0);
INSERT INTO "flask_jobs_ended" VALUES(7,'047a33a8-7800-7006-9317-db50a8c74b50','release 7:047a33a8-7800-700e-ab9d-4bc6efe2ffeb',4922899200.0,0.0);
INSERT INTO "flask_jobs_ended" VALUES(8,'047a33a8-7800-7007-b02b-20ff4d8c6a45','release 8:047a33a8-7800-700f-9d76-14d5d24f1767',4922899200.0,0.0);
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
INSERT INTO "flask_jobs_limits" VALUES('stored/fixed/3600.0/',2,1367475,1367475,4922913600.0);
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
CREATE TABLE flask_jobs_outcomes (
	seq INTEGER NOT NULL, 
	at DOUBLE NOT NULL, 
	attempts INTEGER NOT NULL, 
	id VARCHAR(36) NOT NULL, 
	outcome VARCHAR(10) NOT NULL, 
	name VARCHAR(120) NOT NULL, 
	queue VARCHAR(80) NOT NULL, 
	retried_as VARCHAR(36), 
	PRIMARY KEY (seq)
);
INSERT INTO "flask_jobs_outcomes" VALUES(1,4922899200.0,1,'047a33a8-7800-7000-b0d1-84a3e523c93c','succeeded','stored.paced','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(2,4922899200.0,1,'047a33a8-7800-7001-88ca-b94128778ee1','succeeded','stored.paced','default',NULL);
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
CREATE TABLE flask_jobs_refs (
	digest VARCHAR(11) NOT NULL, 
	job_id VARCHAR(36) NOT NULL, 
	at DOUBLE NOT NULL, 
	PRIMARY KEY (digest, job_id)
)
 WITHOUT ROWID;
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
INSERT INTO "flask_jobs_slices" VALUES('stored/fixed/3600.0/',1367472,2);
INSERT INTO "flask_jobs_slices" VALUES('stored/fixed/3600.0/',1367473,2);
INSERT INTO "flask_jobs_slices" VALUES('stored/fixed/3600.0/',1367474,2);
INSERT INTO "flask_jobs_slices" VALUES('stored/fixed/3600.0/',1367475,2);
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
CREATE INDEX ix_flask_jobs_outcomes_id ON flask_jobs_outcomes (id);
CREATE INDEX ix_flask_jobs_records_first ON flask_jobs_records (first_id);
CREATE INDEX ix_flask_jobs_records_owner ON flask_jobs_records (owner, first_id);
CREATE INDEX ix_flask_jobs_records_until ON flask_jobs_records (until);
CREATE INDEX ix_flask_jobs_refs_at ON flask_jobs_refs (at);
CREATE INDEX ix_flask_jobs_tallies_until ON flask_jobs_tallies (until);
DELETE FROM "sqlite_sequence";
COMMIT;
