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
INSERT INTO "flask_jobs" VALUES(1,1,1.79851848638400530809e+09,NULL,1,NULL,NULL,'01a2b000-0000-7000-8000-000000000008','stored.ship','default',0,0,0,0,1.79851848535499715805e+09,NULL,NULL,'[["released", 1798518485.3730688, 1, "yielded at a checkpoint, waiting for ''collected'' without a timeout\u001fafter 0.018 s", 1798518486.3730688]]',NULL,NULL,'{"refs":"Vqv9iv9Vxqj","v":1,"job":"stored.ship","jv":1,"fields":{"order":{"$model":["order",[1]]}},"meta":{}}.8dNXYT7c8Pq4K-rtkCYvS_uTcJjwJS_UwY_7blkEF4A');
INSERT INTO "flask_jobs" VALUES(2,1,1.79851848644611430165e+09,NULL,1,NULL,NULL,'01a2c00e-318c-7000-a54a-88ba2baba523','stored.notify','hooks',0,0,0,0,1.79851848538899421691e+09,NULL,NULL,'[["released", 1798518485.4456713, 1, "yielded at a checkpoint, waiting for ''back off'' until 2026-12-29T04:28:06Z\u001fafter 0.057 s", 1798518486.444775]]',NULL,NULL,'{"refs":"zFQHzMOrf38","v":1,"job":"stored.notify","jv":1,"fields":{"order":{"$model":["order",[2]]}},"meta":{}}.Lw1IuThPr7P1Pj_pKMIfobhPnig3eh6ra0XBy7ifojg');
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
INSERT INTO "flask_jobs_ended" VALUES(1,'01a2b000-0000-7000-8000-000000000006','ack 1:01a2c00e-3144-7000-882e-6b4804911ecc',1.798518485326994896e+09,1.79852208531399965284e+09);
INSERT INTO "flask_jobs_ended" VALUES(2,'01a2c00e-3142-7000-85a9-2569dc894c15','ack 2:01a2c00e-3151-7000-8a52-b44b90043e74',1.79851848533101820945e+09,1.79852208531500554079e+09);
INSERT INTO "flask_jobs_ended" VALUES(3,'01a2c00e-3143-7000-9dac-043123965f39','ack 3:01a2c00e-3153-7000-984f-54c3169a1003',1.79851848533298969267e+09,1.79852208531500554079e+09);
INSERT INTO "flask_jobs_ended" VALUES(4,'01a2c00e-3143-7001-b5b4-e52e7deae38e','ack 4:01a2c00e-3155-7000-8d9d-2d3c9ba96035',1.79851848533399558062e+09,1.79852208531500554079e+09);
INSERT INTO "flask_jobs_ended" VALUES(5,'01a2c00e-3143-7002-a317-6f58345c8b5b','ack 5:01a2c00e-3157-7000-ab08-d1c3673ab1b8',1.79851848533600711826e+09,1.79852208531500554079e+09);
INSERT INTO "flask_jobs_ended" VALUES(6,'01a2c00e-3143-7003-8621-a420b8450df5','ack 6:01a2c00e-3158-7000-9cd4-665d89596899',1.79851848533898448943e+09,1.79852208531500554079e+09);
INSERT INTO "flask_jobs_ended" VALUES(7,'01a2c00e-3143-7004-9cc7-efff2ba9492f','ack 7:01a2c00e-315c-7000-9578-e8867d2b7211',1.79851848534099602698e+09,1.79852208531500554079e+09);
INSERT INTO "flask_jobs_ended" VALUES(8,'01a2c00e-3143-7005-acaf-3a5b68dec414','ack 8:01a2c00e-315d-7000-8f61-75b1433569e1',1.79851848534200191493e+09,1.79852208531500554079e+09);
INSERT INTO "flask_jobs_ended" VALUES(9,'01a2c00e-3143-7006-a184-f4673d6f9c1c','ack 9:01a2c00e-315e-7000-bbd2-9155bcb3264b',1.79851848534300780288e+09,1.79852208531500554079e+09);
INSERT INTO "flask_jobs_ended" VALUES(10,'01a2b000-0000-7000-8000-000000000007',NULL,1798518485.35202,1.79852208534401369097e+09);
INSERT INTO "flask_jobs_ended" VALUES(11,'01a2b000-0000-7000-8000-000000000008','release 1:01a2c00e-316b-7000-8b42-daa73a3f7a9b',1.7985184853840053081e+09,0.0);
INSERT INTO "flask_jobs_ended" VALUES(12,'01a2c00e-318c-7000-a54a-88ba2baba523','release 2:01a2c00e-318d-7000-b601-47a7bd435eab',1.79851848544701051714e+09,0.0);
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
INSERT INTO "flask_jobs_outcomes" VALUES(1,1.79851848532800078395e+09,1,'01a2b000-0000-7000-8000-000000000006','succeeded','stored.values','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(2,1.79851848533101820945e+09,1,'01a2c00e-3142-7000-85a9-2569dc894c15','succeeded','stored.write','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(3,1.79851848533298969267e+09,1,'01a2c00e-3143-7000-9dac-043123965f39','succeeded','stored.write','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(4,1.79851848533399558062e+09,1,'01a2c00e-3143-7001-b5b4-e52e7deae38e','succeeded','stored.write','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(5,1.79851848533600711826e+09,1,'01a2c00e-3143-7002-a317-6f58345c8b5b','succeeded','stored.write','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(6,1.79851848533898448943e+09,1,'01a2c00e-3143-7003-8621-a420b8450df5','succeeded','stored.write','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(7,1.79851848534099602698e+09,1,'01a2c00e-3143-7004-9cc7-efff2ba9492f','succeeded','stored.write','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(8,1.79851848534200191493e+09,1,'01a2c00e-3143-7005-acaf-3a5b68dec414','succeeded','stored.write','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(9,1.79851848534300780288e+09,1,'01a2c00e-3143-7006-a184-f4673d6f9c1c','succeeded','stored.write','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(10,1798518485.35202,0,'01a2b000-0000-7000-8000-000000000007','cancelled','stored.values','default',NULL);
INSERT INTO "flask_jobs_outcomes" VALUES(11,1.79851848545401096345e+09,0,'01a2c00e-31c8-7000-97e5-aab7b85f3768','discarded','stored.values','default',NULL);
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
INSERT INTO "flask_jobs_records" VALUES('01a2b000-0000-7000-8000-000000000008','01a2b000-0000-7000-8000-000000000008',NULL,'01a2c00e-317e-7000-a467-e44bc70cb7d0',1.79912328537398719793e+09,'{"v":1,"key":"{}.WNmzjKb03wzXWfqkaG7vOiQFbA6HEjyErVswGitgH0E","first_id":"01a2b000-0000-7000-8000-000000000008","name":"stored.ship","pushed_at":1798518485.3549972,"revision":4,"attempt":1,"steps":{"second":null},"cursors":{"$wait:collected":[1798518485.372272,8589934592.0,0,false,0,"check",[],false,null]},"progress":null,"finished":false,"is_sensitive":false,"has_value":false,"value":null,"blocking":[],"has_committed":false,"queue":"default","started_at":1798518485.3550978,"ended_at":null,"meta":{},"meta_updates":{},"is_status_only":false,"end_reason":null,"run_seconds":0.017464399337768555,"step_times":[1798518485.372],"paused_at":"collected","only":null,"errors":{"first":[["builtins","ConnectionError","no capacity",{"args":["value",{"$tuple":["no capacity"]}],"__cause__":["value",null]}]]},"paged_steps":null,"step_rows":{},"batch_ids":{},"warnings":{},"sleeps":[],"latest_work":"collected"}.Mkx4eYfdMg93knO2idlfGUBO1sgQ6eBbbupXEKc10WA');
INSERT INTO "flask_jobs_records" VALUES('01a2c00e-318c-7000-a54a-88ba2baba523','01a2c00e-318c-7000-a54a-88ba2baba523',NULL,'01a2c00e-31c6-7000-9d07-591b3a3491af',1799123286.44551,'{"v":1,"key":"{}.WNmzjKb03wzXWfqkaG7vOiQFbA6HEjyErVswGitgH0E","first_id":"01a2c00e-318c-7000-a54a-88ba2baba523","name":"stored.notify","pushed_at":1798518485.3889942,"revision":1,"attempt":1,"steps":{},"cursors":{"$wait:back off":[1798518485.4444766,1798518486.4444766,0,false,0,"sleep",[],false,"post"]},"progress":null,"finished":false,"is_sensitive":false,"has_value":false,"value":null,"blocking":[],"has_committed":false,"queue":"hooks","started_at":1798518485.389123,"ended_at":null,"meta":{},"meta_updates":{},"is_status_only":false,"end_reason":null,"run_seconds":0.0558009147644043,"step_times":[],"paused_at":"back off","only":null,"errors":{"post":[["requests.exceptions","HTTPError","429 Client Error: None for url: None",{"response":["response","requests.models","Response",{"status_code":429,"ok":false,"reason":null},"7"],"request":["value",null],"args":["value",{"$tuple":["429 Client Error: None for url: None"]}],"__cause__":["value",null]}]]},"paged_steps":null,"step_rows":{},"batch_ids":{},"warnings":{},"sleeps":[],"latest_work":"post"}.1srXknnOpBfdxWHg5ZdM5_CrwHeLpjAep6NWR0ZC4ww');
CREATE TABLE flask_jobs_refs (
	digest VARCHAR(11) NOT NULL, 
	job_id VARCHAR(36) NOT NULL, 
	at DOUBLE NOT NULL, 
	PRIMARY KEY (digest, job_id)
)
 WITHOUT ROWID;
INSERT INTO "flask_jobs_refs" VALUES('Vqv9iv9Vxqj','01a2b000-0000-7000-8000-000000000006',1.79851848531399965283e+09);
INSERT INTO "flask_jobs_refs" VALUES('Vqv9iv9Vxqj','01a2b000-0000-7000-8000-000000000007',1.79851848534401369096e+09);
INSERT INTO "flask_jobs_refs" VALUES('Vqv9iv9Vxqj','01a2b000-0000-7000-8000-000000000008',1.79851848535499715805e+09);
INSERT INTO "flask_jobs_refs" VALUES('zFQHzMOrf38','01a2c00e-318c-7000-a54a-88ba2baba523',1.79851848538899421691e+09);
INSERT INTO "flask_jobs_refs" VALUES('ideVqEnWHyq','01a2c00e-31c8-7000-97e5-aab7b85f3768',1.79851848545401096345e+09);
INSERT INTO "flask_jobs_refs" VALUES('zFQHzMOrf38','01a2c00e-31c8-7000-97e5-aab7b85f3768',1.79851848545401096345e+09);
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
INSERT INTO "order" VALUES(2,'books');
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
