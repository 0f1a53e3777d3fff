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
INSERT INTO "flask_jobs" VALUES(1,1,1.79837665431299591062e+09,NULL,1,NULL,NULL,'01a2b000-0000-7000-8000-000000000008','stored.ship','default',0,0,0,0,1.79837665258099436756e+09,NULL,NULL,'[["released", 1798376652.9537055, 1, "yielded at a checkpoint, waiting for ''collected'' without a timeout\u001fafter 0.371 s", 1798376653.9537055]]',NULL,NULL,'{"refs":"Vqv9iv9Vxqj","v":1,"job":"stored.ship","jv":1,"fields":{"order":{"$model":["order",[1]]}},"meta":{}}.8dNXYT7c8Pq4K-rtkCYvS_uTcJjwJS_UwY_7blkEF4A');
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
INSERT INTO "flask_jobs_ended" VALUES(1,'01a2b000-0000-7000-8000-000000000006','ack 1:01a2b799-fa15-7000-af54-d3e8b7fa9697',1798376651.726,1.79838025117001819612e+09);
INSERT INTO "flask_jobs_ended" VALUES(2,'01a2b799-f9ce-7000-a5fa-9d3889562fab','ack 2:01a2b799-fc0b-7000-ad74-fb26b6698b2d',1.7983766518399806022e+09,1.79838025128399872781e+09);
INSERT INTO "flask_jobs_ended" VALUES(3,'01a2b799-f9ce-7001-b270-66a1bf0f870f','ack 3:01a2b799-fc54-7000-bb55-dccaa72896bd',1798376651.90202,1.79838025128500461581e+09);
INSERT INTO "flask_jobs_ended" VALUES(4,'01a2b799-f9ce-7002-b1e6-8c000f8c993b','ack 4:01a2b799-fcac-7000-855d-6b4298007bbb',1.79837665198200345037e+09,1.79838025128500461581e+09);
INSERT INTO "flask_jobs_ended" VALUES(5,'01a2b799-f9cf-7000-b11c-801f5eebf228','ack 5:01a2b799-fcf9-7000-8eac-cd928f934a71',1.79837665206500434871e+09,1.79838025128500461581e+09);
INSERT INTO "flask_jobs_ended" VALUES(6,'01a2b799-f9cf-7001-a932-39ee3444fbd6','ack 6:01a2b799-fd39-7000-a72f-6e5fc5b0b193',1.79837665211300253868e+09,1.79838025128500461581e+09);
INSERT INTO "flask_jobs_ended" VALUES(7,'01a2b799-f9cf-7002-b608-cc28432f6043','ack 7:01a2b799-fd66-7000-b383-d1fc282f6895',1.79837665216699552541e+09,1.79838025128500461581e+09);
INSERT INTO "flask_jobs_ended" VALUES(8,'01a2b799-f9cf-7003-87cc-5577f1279270','ack 8:01a2b799-fda5-7000-b28a-249d1ba5bb6b',1.79837665220799303058e+09,1.79838025128500461581e+09);
INSERT INTO "flask_jobs_ended" VALUES(9,'01a2b799-f9cf-7004-a1f3-2b38a702759e','ack 9:01a2b799-fddb-7000-b9e3-28976a497d4d',1.79837665228701090811e+09,1.79838025128500461581e+09);
INSERT INTO "flask_jobs_ended" VALUES(10,'01a2b000-0000-7000-8000-000000000007',NULL,1.79837665250298237799e+09,1.79838025229900026324e+09);
INSERT INTO "flask_jobs_ended" VALUES(11,'01a2b000-0000-7000-8000-000000000008','release 1:01a2b799-ff25-7000-a5a6-26934b35b46b',1.79837665329300022123e+09,0.0);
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
INSERT INTO "flask_jobs_outcomes" VALUES(1,1.79837665174599599837e+09,1,'01a2b000-0000-7000-8000-000000000006','succeeded','stored.values','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(2,1.79837665184098625175e+09,1,'01a2b799-f9ce-7000-a5fa-9d3889562fab','succeeded','stored.write','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(3,1798376651.90202,1,'01a2b799-f9ce-7001-b270-66a1bf0f870f','succeeded','stored.write','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(4,1.79837665198300933845e+09,1,'01a2b799-f9ce-7002-b1e6-8c000f8c993b','succeeded','stored.write','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(5,1.79837665206500434871e+09,1,'01a2b799-f9cf-7000-b11c-801f5eebf228','succeeded','stored.write','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(6,1.79837665211300253868e+09,1,'01a2b799-f9cf-7001-a932-39ee3444fbd6','succeeded','stored.write','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(7,1.79837665219600343702e+09,1,'01a2b799-f9cf-7002-b608-cc28432f6043','succeeded','stored.write','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(8,1.79837665222400569921e+09,1,'01a2b799-f9cf-7003-87cc-5577f1279270','succeeded','stored.write','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(9,1.79837665228701090811e+09,1,'01a2b799-f9cf-7004-a1f3-2b38a702759e','succeeded','stored.write','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(10,1.79837665250499391554e+09,0,'01a2b000-0000-7000-8000-000000000007','cancelled','stored.values','default',NULL);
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
INSERT INTO "flask_jobs_records" VALUES('01a2b000-0000-7000-8000-000000000008','01a2b000-0000-7000-8000-000000000008',NULL,'01a2b79a-00b3-7000-9ff6-14c32aecd3a6',1.79898145297898054122e+09,'{"v":1,"key":"{}.WNmzjKb03wzXWfqkaG7vOiQFbA6HEjyErVswGitgH0E","first_id":"01a2b000-0000-7000-8000-000000000008","name":"stored.ship","pushed_at":1798376652.5809944,"revision":4,"attempt":1,"steps":{"second":null},"cursors":{"$wait:collected":[1798376652.9523566,8589934592.0,0,false,0,"check",[]]},"progress":null,"finished":false,"is_sensitive":false,"has_value":false,"value":null,"blocking":[],"has_committed":false,"queue":"default","started_at":1798376652.5822184,"ended_at":null,"meta":{},"meta_updates":{},"is_status_only":false,"end_reason":null,"run_seconds":0.37064027786254883,"step_times":[1798376652.951],"paused_at":"collected","only":null,"errors":{"first":[["builtins","ConnectionError","no capacity",{"args":["value",{"$tuple":["no capacity"]}],"__cause__":["value",null]}]]},"paged_steps":null,"step_rows":{},"batch_ids":{},"warnings":{}}.1AyMfbbDM-VGqcZNzD-Rb_AnyRrKpyLnzUe26FtVFMM');
CREATE TABLE flask_jobs_refs (
	digest VARCHAR(11) NOT NULL, 
	job_id VARCHAR(36) NOT NULL, 
	at DOUBLE NOT NULL, 
	PRIMARY KEY (digest, job_id)
)
 WITHOUT ROWID;
INSERT INTO "flask_jobs_refs" VALUES('Vqv9iv9Vxqj','01a2b000-0000-7000-8000-000000000006',1.79837665117198967934e+09);
INSERT INTO "flask_jobs_refs" VALUES('Vqv9iv9Vxqj','01a2b000-0000-7000-8000-000000000007',1.79837665229900026328e+09);
INSERT INTO "flask_jobs_refs" VALUES('Vqv9iv9Vxqj','01a2b000-0000-7000-8000-000000000008',1.79837665258099436756e+09);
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
INSERT INTO "order" VALUES(1,'flowers');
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
