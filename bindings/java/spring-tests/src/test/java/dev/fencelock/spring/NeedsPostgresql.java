package dev.fencelock.spring;

import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.junit.jupiter.api.condition.EnabledIf;

/** Skips a class whose tests share a database, if no server is given. Under make, the class always runs. */
@Target(ElementType.TYPE)
@Retention(RetentionPolicy.RUNTIME)
@EnabledIf(
        value = "dev.fencelock.spring.Database#expectsPostgresql",
        disabledReason = "FENCELOCK_TEST_POSTGRESQL_URL is not set; run `make test-spring`")
@interface NeedsPostgresql {}
