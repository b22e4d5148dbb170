# `make test-versions`: the oldest servers, frameworks and runtimes that the package sources have,
# within the versions that fencelock supports, and Valkey. VERSIONS=redis-7.4.7 selects others.

VERSIONS := redis-6.2.5 redis-7.0 valkey-9.0.3 valkey-9.1.0 mongodb-5.0.3 zookeeper-3.6.0 zookeeper-3.8.6 \
	postgresql-13.2 mysql-8.0.33 boot-3 node-26.1.0 python-3.15.0 \
	sqlalchemy-1.4 sqlalchemy-2.0.31 django-4.2 oldest-pypi oldest-npm
VERSION_STEPS = $(VERSIONS:%=version-%)
VERSION_FOLDER = $(CURDIR)/target/tools/$@

test-versions: tools-redis tools-postgresql tools-mariadb tools-zookeeper $(call needs,rust-tests dev-python dev-node dev-java) ## the oldest servers, frameworks and runtimes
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

# Runs the fence's tests of the drivers for one database. The latest Django rejects old ones.
# $(call try-database,SERVER)
try-database = cd bindings/python && FENCELOCK_TEST_TIER=all $(SERVERS) redis,$(1) $(VENV)/python -m pytest \
	--junitxml=$(REPORTS)/pytest.xml tests/test_scenarios.py tests/test_transaction_drivers.py -k '$(1) and not mariadb and not Django'

version-postgresql-%: export FENCELOCK_TEST_POSTGRES = $(VERSION_FOLDER)/bin/postgres
version-postgresql-%:
	$(call fetch-version,postgresql)
	$(call try-database,postgresql)

version-mysql-%: export FENCELOCK_TEST_MYSQLD = $(VERSION_FOLDER)/bin/mysqld
version-mysql-%:
	$(call fetch-version,mysql-server)
	$(call try-database,mysql)

# Installs the wheel and other packages for the step's Python: $(call install-pypi,PACKAGES)
install-pypi = $(VENV)/uv pip install --quiet --system-certs --python $(VERSION_FOLDER)/bin/python \
	--reinstall-package fencelock target/wheels/dev/fencelock-*.whl $(1)
VERSION_VENV = $(VENV)/uv venv --quiet --clear --python $(VENV)/python $(VERSION_FOLDER)
VERSION_PYTEST = $(VERSION_FOLDER)/bin/python -m pytest --junitxml=$(REPORTS)/pytest.xml

# Runs the tests that depend most on the interpreter.
version-python-%:
	$(call fetch-version,python)
	$(call install-pypi,-r bindings/python/pyproject.toml --extra test -c tests/constraints.txt)
	cd bindings/python && $(SERVERS) redis,postgresql $(VERSION_PYTEST) \
		$(patsubst %,tests/test_%.py,asyncio block conformance decorator interpreters late_leases lock name_values overlapping_blocks package transaction)

# Tests another version of an ORM: $(call try-orm,PACKAGES,TESTS)
define try-orm
	$(VERSION_VENV)
	$(call install-pypi,pytest pytest-timeout 'psycopg[binary$(comma)pool]' $(1))
	cd bindings/python && FENCELOCK_TEST_TIER=all $(SERVERS) postgresql,mariadb $(VERSION_PYTEST) $(2)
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
	$(VERSION_VENV)
	$(call install-pypi,-r tests/oldest-requirements.txt)
	cd bindings/python && FENCELOCK_TEST_TIER=all $(SERVERS) redis,mongodb,postgresql,mariadb,mysql $(VERSION_PYTEST) \
		$(patsubst %,tests/test_%.py,diagnostics eventlet gevent loop_in_greenlet prometheus redis_clients scenarios transaction_drivers) \
		-k 'not ($(NOT_WITH_OLDEST))'

# Runs in a copy of the package, so that its imports find the oldest OpenTelemetry.
version-oldest-npm:
	@mkdir -p $(REPORTS) $(VERSION_FOLDER)/tests
	cp -R bindings/node/{lib,index.*,fencelock.*.node} $(VERSION_FOLDER)/
	cp bindings/node/tests/{diagnostics.test,support}.mjs $(VERSION_FOLDER)/tests/
	echo {} >$(VERSION_FOLDER)/package.json
	cd $(VERSION_FOLDER) && npm install --no-audit --no-fund ioredis@6.2.0 \
		@opentelemetry/{api@1.3.0,{sdk-metrics,context-async-hooks,sdk-trace@npm:@opentelemetry/sdk-trace-base}@1.8.0}
	cp bindings/node/package.json $(VERSION_FOLDER)/
	cd $(VERSION_FOLDER) && FENCELOCK_TEST_TIER=all node --test --test-name-pattern='OpenTelemetry|trace' \
		--test-reporter=junit --test-reporter-destination=$(REPORTS)/node.xml tests/*.test.mjs

version-node-%:
	$(call fetch-version,nodejs)
	@mkdir -p $(REPORTS)
	cd bindings/node && PATH="$(VERSION_FOLDER)/bin:$$PATH" $(SERVERS) redis,postgresql npm test -- \
		--test-reporter=junit --test-reporter-destination=$(REPORTS)/node.xml

version-boot-%:
	$(SERVERS) redis,postgresql $(MAKE) REPORTS=$(REPORTS) TIER=quick spring-boot$*
