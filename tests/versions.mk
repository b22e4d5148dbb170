# `make test-versions`: the oldest and the newest servers and runtimes that conda-forge and Maven
# Central have, within the versions that fencelock supports. VERSIONS=redis-7.4.7 selects others.

VERSIONS := redis-6.2.5 redis-8.8.0 valkey-9.0.3 valkey-9.1.0 mongodb-5.0.3 mongodb-8.3.7 \
	zookeeper-3.6.0 zookeeper-3.9.6 python-3.10.0 python-3.15.1 node-20.9.0 node-26.10.0 java-8 java-25 \
	sqlalchemy-1.4 sqlalchemy-2.0.23 sqlalchemy-2.1 django-4.2 django-6 oldest-pypi oldest-npm
VERSION_STEPS = $(VERSIONS:%=version-%)
VERSION_FOLDER = $(CURDIR)/target/tools/$@

test-versions: tools-redis tools-postgresql tools-mariadb tools-zookeeper $(call needs,rust-tests dev-python dev-node dev-java) ## the oldest and newest servers and runtimes
	@mkdir -p $(LOGS) && rm -rf target/test-logs/version-*
	@$(MAKE) -j2 $(VERSION_STEPS:%=logged-%)
	@tests/scripts/summary.py $(LOGS) $(VERSION_STEPS)

version-%: export FENCELOCK_TEST_TIER := quick
fetch-version = tests/scripts/tools.sh conda $(VERSION_FOLDER) $(1)=$*

conformance = $(SERVERS) $(1) cargo test $(CRATES) --test conformance -- --include-ignored '[$(1)]'
# Runs the conformance cases of a backend, and kills its primary: $(call try-server,BACKEND,TEST)
define try-server
	$(conformance)
	cargo test $(CRATES) --test deployments -- --list | grep '^deployments::$(1)::$(2):'
	cargo test $(CRATES) --test deployments -- --exact deployments::$(1)::$(2)
endef
# Passes cargo's output on, and fails if its filter has selected no test.
SOME_RAN := awk '1; /^test .* ok$$/ { ran = 1 } END { exit !ran }'
REDIS_FAILOVER := sentinel::g1_g4_holders_and_waiters_survive_the_death_of_the_primary

version-redis-%: export FENCELOCK_TEST_REDIS_SERVER = $(VERSION_FOLDER)/bin/redis-server
version-redis-%:
	$(call fetch-version,redis-server)
	$(call try-server,redis,$(REDIS_FAILOVER))

version-valkey-%: export FENCELOCK_TEST_REDIS_SERVER = $(VERSION_FOLDER)/bin/valkey-server
version-valkey-%:
	$(call fetch-version,valkey-server)
	$(call try-server,redis,$(REDIS_FAILOVER))

version-mongodb-%: export FENCELOCK_TEST_MONGOD = $(VERSION_FOLDER)/bin/mongod
version-mongodb-%:
	$(call fetch-version,mongodb)
	$(call try-server,mongodb,failover::g1_g2_g4_leases_and_waiters_survive_a_killed_primary)
	$(SERVERS) mongodb cargo test $(CRATES) --lib -- --include-ignored mongodb::tests::backlog | $(SOME_RAN)
	cargo test $(CRATES) --test deployments -- a_batch_of_releases a_burst_of_releases | $(SOME_RAN)

# In the network of the test kit, an ensemble of 3.6.0 commits no write after an election.
version-zookeeper-%: export FENCELOCK_TEST_ZOOKEEPER_CLASSPATH = $(VERSION_FOLDER)/*
version-zookeeper-%:
	tests/scripts/tools.sh zookeeper-jars $(VERSION_FOLDER) -Dzookeeper.version=$*
	$(call $(if $(filter 3.6.0,$*),conformance,try-server),zookeeper,partitions::g2_a_lease_and_a_waiter_outlive_the_death_of_the_leader)

# The other Python tests need libraries that not every version has. pytest 9 fails on Python 3.10.0.
version-python-%:
	$(call fetch-version,python)
	$(VENV)/uv pip install --quiet --system-certs --python $(VERSION_FOLDER)/bin/python --reinstall-package fencelock \
		target/wheels/dev/fencelock-*.whl 'pytest<9' pytest-timeout redis pymongo anyio trio werkzeug asyncpg 'sqlalchemy[asyncio]' aiosqlite 'psycopg[binary,pool]'
	cd bindings/python && $(SERVERS) redis,postgresql $(VERSION_FOLDER)/bin/python -m pytest --junitxml=$(REPORTS)/pytest.xml \
		$(patsubst %,tests/test_%.py,asyncio block conformance decorator interpreters late_leases lock name_values overlapping_blocks transaction)

# Tests an ORM on Python 3.12, which all its versions support: $(call try-orm,PACKAGES,TESTS)
define try-orm
	tests/scripts/tools.sh conda $(VERSION_FOLDER) python=3.12
	$(VENV)/uv pip install --quiet --system-certs --python $(VERSION_FOLDER)/bin/python --reinstall-package fencelock \
		target/wheels/dev/fencelock-*.whl pytest pytest-timeout 'psycopg[binary,pool]' $(1)
	cd bindings/python && FENCELOCK_TEST_TIER=all $(SERVERS) postgresql,mariadb $(VERSION_FOLDER)/bin/python -m pytest \
		--junitxml=$(REPORTS)/pytest.xml $(2)
endef

version-sqlalchemy-%:
	$(call try-orm,'sqlalchemy[asyncio]==$*.*' psycopg2-binary asyncpg aiomysql aiosqlite,tests/test_sqlalchemy_versions.py)

# Django's driver for MySQL needs a compiler, and Django 4.2 has no pool.
version-django-%:
	$(call try-orm,'django==$*.*' sqlalchemy,tests/test_django.py -k 'not mysql $(if $(filter 4.2,$*),and not pool)')

# These tests need other servers or libraries, or newer features such as pymongo's bound session.
NOT_WITH_OLDEST := pgbouncer or zookeeper or Shop or Mysqlclient or celery or PymongoAsync or test_pymongo \
	or factories or a_cluster or valkey.asyncio or (g1_ and redis.asyncio)
version-oldest-pypi: tools-mongodb tools-mysql
	tests/scripts/tools.sh conda $(VERSION_FOLDER) python=3.11
	$(VENV)/uv pip install --quiet --system-certs --python $(VERSION_FOLDER)/bin/python --reinstall-package fencelock \
		target/wheels/dev/fencelock-*.whl -r tests/oldest-requirements.txt
	cd bindings/python && FENCELOCK_TEST_TIER=all $(SERVERS) redis,mongodb,postgresql,mariadb,mysql $(VERSION_FOLDER)/bin/python -m pytest \
		--junitxml=$(REPORTS)/pytest.xml $(patsubst %,tests/test_%.py,diagnostics eventlet gevent loop_in_greenlet prometheus redis_clients scenarios transaction_drivers) \
		-k 'not ($(NOT_WITH_OLDEST))'

# Runs in a copy of the two packages, so that their imports find the old libraries.
version-oldest-npm:
	@mkdir -p $(REPORTS) $(VERSION_FOLDER)/{node/tests,wasm}
	cp -R bindings/node/{lib,index.*,fencelock.*.node} $(VERSION_FOLDER)/node/
	cp bindings/node/tests/{diagnostics.test,package.test,support}.mjs $(VERSION_FOLDER)/node/tests/
	cp bindings/wasm/{package.json,api.d.mts} $(VERSION_FOLDER)/wasm/
	echo {} >$(VERSION_FOLDER)/node/package.json
	cd $(VERSION_FOLDER)/node && npm install --no-audit --no-fund typescript@5.2.2 ioredis@5 \
		@opentelemetry/{api@1.3.0,{sdk-metrics,sdk-trace-base,context-async-hooks}@1.8.0}
	cp bindings/node/package.json $(VERSION_FOLDER)/node/
	cd $(VERSION_FOLDER)/node && FENCELOCK_TEST_TIER=all node --test --test-name-pattern='OpenTelemetry|trace|types resolve' \
		--test-reporter=junit --test-reporter-destination=$(REPORTS)/node.xml tests/*.test.mjs

version-node-%:
	$(call fetch-version,nodejs)
	@mkdir -p $(REPORTS)
	cd bindings/node && PATH="$(VERSION_FOLDER)/bin:$$PATH" $(SERVERS) redis,postgresql npm test -- \
		--test-reporter=junit --test-reporter-destination=$(REPORTS)/node.xml

# The binding's own tests need Java 17, so this uses the starter's tests, on a fitting Spring Boot.
version-java-%:
	$(SERVERS) redis,postgresql $(MVN_TEST) -Dmaven.main.skip -DskipTests $(call on-jdk,$*) \
		-Pspring-tests,boot$(if $(filter 8 11,$*),2,4) test
