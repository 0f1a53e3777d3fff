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
INSERT INTO "flask_jobs" VALUES(1,1,1.79827114292580914501e+09,NULL,1,NULL,NULL,'01a2b150-0967-7000-99c2-3a87f15bdba4','stored.exclusive','default',0,0,3,0,1.79827114226199841501e+09,NULL,NULL,'[["released", 1798271142.5048304, 1, "the key ''account'' is held by job another job until it ends, or until 2026-12-26T07:46:42Z if its worker dies", 1798271142.5548303], ["released", 1798271142.6108332, 1, "the key ''account'' is held by job another job until it ends, or until 2026-12-26T07:46:42Z if its worker dies", 1798271142.710833], ["released", 1798271142.725809, 1, "the key ''account'' is held by job another job until it ends, or until 2026-12-26T07:46:42Z if its worker dies", 1798271142.9258091]]','{"partition":["default",3100081297101824,"overlap/stored.exclusive/account",false],"limit":1,"not_before":1798271142.9258091}',NULL,'{"v":1,"job":"stored.exclusive","jv":1,"fields":{"word":"exclusive 0"},"meta":{}}.atuslfzqtkc3mzAvIGEFwF0uuVw9GCwG6lOZWmX6KDc');
INSERT INTO "flask_jobs" VALUES(2,3,3.10008129710182400002e+15,NULL,1,NULL,NULL,'01a2b150-096e-7000-838a-cc156385426b','stored.exclusive','default',0,0,1,0,1.79827114226199841501e+09,NULL,NULL,'[["released", 1798271142.6747296, 1, "the key ''account'' is held by job another job until it ends, or until 2026-12-26T07:46:42Z if its worker dies", 1798271142.7247295]]','{"partition":["default",3100081297101824,"overlap/stored.exclusive/account",false],"limit":1,"not_before":1798271142.7247295}',NULL,'{"v":1,"job":"stored.exclusive","jv":1,"fields":{"word":"exclusive 1"},"meta":{}}.-VTNCsicSomvsxxtuM2Q_xdageOvB4CLrUbds756Kh4');
INSERT INTO "flask_jobs" VALUES(3,3,3.10008129710182400002e+15,NULL,1,NULL,NULL,'01a2b150-096e-7001-8915-5eb3fd83d021','stored.exclusive','default',0,0,1,0,1.79827114226199841501e+09,NULL,NULL,'[["released", 1798271142.775082, 1, "the key ''account'' is held by job another job until it ends, or until 2026-12-26T07:46:42Z if its worker dies", 1798271142.825082]]','{"partition":["default",3100081297101824,"overlap/stored.exclusive/account",false],"limit":1,"not_before":1798271142.825082}',NULL,'{"v":1,"job":"stored.exclusive","jv":1,"fields":{"word":"exclusive 2"},"meta":{}}.TSohHok92yAZhhA9k8-JqDM-fmjVMHumviBZfSpeLGc');
INSERT INTO "flask_jobs" VALUES(4,1,1.79827114280100154881e+09,'6fefaa0afbed3a6b',0,NULL,NULL,'01a2b150-0b82-7000-be65-1270cd79d760','stored.limited','default',0,0,0,0,1.79827114280100154881e+09,NULL,NULL,NULL,'{"partition":["default",3246389972213760,"concurrency/stored.limited/account",false],"limit":2}',NULL,'{"v":1,"job":"stored.limited","jv":1,"fields":{"word":"limited 0"},"meta":{}}.r9j_tGGcskbpyE6XW0OiptFph0kjTke8dq7LqCZuDDY');
INSERT INTO "flask_jobs" VALUES(5,1,1.79827114280100154881e+09,'6fefaa0afbed3a6b',0,NULL,NULL,'01a2b150-0b82-7001-9e4d-7128d0dc1ab7','stored.limited','default',0,0,0,0,1.79827114280100154881e+09,NULL,NULL,NULL,'{"partition":["default",3246389972213760,"concurrency/stored.limited/account",false],"limit":2}',NULL,'{"v":1,"job":"stored.limited","jv":1,"fields":{"word":"limited 1"},"meta":{}}.yaaBaykLECEplMaA7vNQZlaJSWGp2KpukBgH43i1LGc');
INSERT INTO "flask_jobs" VALUES(6,3,3.24638997221376e+15,'6fefaa0afbed3a6b',0,NULL,NULL,'01a2b150-0b82-7002-a4c0-8950f157b411','stored.limited','default',0,0,0,0,1.79827114280100154881e+09,NULL,NULL,NULL,'{"partition":["default",3246389972213760,"concurrency/stored.limited/account",false],"limit":2}',NULL,'{"v":1,"job":"stored.limited","jv":1,"fields":{"word":"limited 2"},"meta":{}}.P_T9HL61aBn1qbq9HrrD8tGXYg97Zt09AO479Vl5nj0');
INSERT INTO "flask_jobs" VALUES(7,3,3.24638997221376e+15,'6fefaa0afbed3a6b',0,NULL,NULL,'01a2b150-0b82-7003-ae13-a16aff32d062','stored.limited','default',0,0,0,0,1.79827114280100154881e+09,NULL,NULL,NULL,'{"partition":["default",3246389972213760,"concurrency/stored.limited/account",false],"limit":2}',NULL,'{"v":1,"job":"stored.limited","jv":1,"fields":{"word":"limited 3"},"meta":{}}.kV1ZEfnLXztvGQcmbzNmTFwY8zL6UIxESs_VQSFGlOM');
INSERT INTO "flask_jobs" VALUES(8,3,3.24638997221376e+15,'8571e18989a2928c',0,NULL,NULL,'01a2b150-0b94-7002-9843-8906446911ec','stored.limited','default',0,0,0,0,1.79827114280599069592e+09,NULL,NULL,NULL,'{"batch":"01a2b150-0b94-7000-9cd2-e1586d992c6b","partition":["default",3246389972213760,"concurrency/stored.limited/account",false],"limit":2}',NULL,'{"v":1,"job":"stored.limited","jv":1,"fields":{"word":"limited member"},"meta":{}}.8tSu9whmdRqHrdWFBgy6RZXIV8byG1dTYiv2sOIZOvQ');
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
INSERT INTO "flask_jobs_batches" VALUES('01a2b150-0b94-7000-9cd2-e1586d992c6b','',1,1,0,0,0,0,1.79827114280599069592e+09,NULL,NULL,0);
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
INSERT INTO "flask_jobs_ended" VALUES(1,'01a2b150-0967-7000-99c2-3a87f15bdba4','release 1:01a2b150-0a62-7000-8549-f7682dda6ee1',1.79827114251800179484e+09,0.0);
INSERT INTO "flask_jobs_ended" VALUES(2,'01a2b150-0967-7000-99c2-3a87f15bdba4','release 1:01a2b150-0ad0-7000-8ba8-0e9479585afb',1.79827114261299228666e+09,0.0);
INSERT INTO "flask_jobs_ended" VALUES(3,'01a2b150-096e-7000-838a-cc156385426b','release 2:01a2b150-0b11-7000-8be1-fd81f16297b3',1.79827114267599725725e+09,0.0);
INSERT INTO "flask_jobs_ended" VALUES(4,'01a2b150-0967-7000-99c2-3a87f15bdba4','release 1:01a2b150-0b44-7000-a58f-d6548e944b41',1.79827114272600698473e+09,0.0);
INSERT INTO "flask_jobs_ended" VALUES(5,'01a2b150-096e-7001-8915-5eb3fd83d021','release 3:01a2b150-0b73-7000-8035-d9ca3e244646',1.79827114277601695065e+09,0.0);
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
INSERT INTO "flask_jobs_notes" VALUES('figures-3600','1798268400',1798268400.0,1799478000.0,'{"jobs": [["default", "stored.exclusive", {"released": 5}, [], 0.0, [], 0.0, 0.0, 0.0]], "sources": ["01a2b150-0b6d-7000-9d3e-ce3ba8ec4a67:1"]}');
INSERT INTO "flask_jobs_notes" VALUES('figures-60','1798271100',1798271100.0,1798292700.0,'{"jobs": [["default", "stored.exclusive", {"released": 5}, [], 0.0, [], 0.0, 0.0, 0.0]], "sources": ["01a2b150-0b6d-7000-9d3e-ce3ba8ec4a67:1"]}');
CREATE TABLE flask_jobs_partitions (
	number DOUBLE NOT NULL, 
	queue VARCHAR(80) NOT NULL, 
	first VARCHAR(36), 
	stops BOOLEAN, 
	PRIMARY KEY (number)
);
INSERT INTO "flask_jobs_partitions" VALUES(3.10008129710182400002e+15,'default','01a2b150-0967-7000-99c2-3a87f15bdba4',NULL);
INSERT INTO "flask_jobs_partitions" VALUES(3.24638997221376e+15,'default','01a2b150-0b82-7000-be65-1270cd79d760',NULL);
INSERT INTO "flask_jobs_partitions" VALUES(3.24638997221376100006e+15,'default','01a2b150-0b82-7001-9e4d-7128d0dc1ab7',NULL);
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
INSERT INTO "flask_jobs_planned" VALUES('01a2b150-0b94-7000-9cd2-e1586d992c6b','then',0,'{"id":"01a2b150-0b94-7001-abb0-76852bbb5cab","name":"stored.write","queue":"default","body":"{\"v\":1,\"job\":\"stored.write\",\"jv\":1,\"fields\":{\"word\":\"batch done\"},\"meta\":{}}.ELMpXv0eCL_1f4ujsxiFbKhlxjzHYHRNxpGx9bseQ-Q","ties":{"batch":"01a2b150-0b94-7000-9cd2-e1586d992c6b","callback":true},"due":["after",0.0],"front":false,"retry_until":null}');
CREATE TABLE flask_jobs_records (
	job_id VARCHAR(36) NOT NULL, 
	first_id VARCHAR(36) NOT NULL, 
	owner VARCHAR(36), 
	stamp VARCHAR(36) NOT NULL, 
	until DOUBLE NOT NULL, 
	text TEXT NOT NULL, 
	PRIMARY KEY (job_id)
);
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
INSERT INTO "flask_jobs_tallies" VALUES('workers/serve/1/default',0,1.79827120249901175504e+09);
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
