package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;

import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfSystemProperty;
import org.springframework.boot.SpringBootVersion;

/** Checks that a run tests the versions that its report names. */
class VersionsTest {
    @Test
    void springBootHasTheVersionOfTheProfile() {
        assertEquals(System.getProperty("expected.boot"), SpringBootVersion.getVersion());
    }

    @Test
    @Tag("slow")
    @EnabledIfSystemProperty(named = "expected.java", matches = ".+")
    void javaHasTheRequestedVersion() {
        String version = System.getProperty("java.specification.version");
        assertEquals(System.getProperty("expected.java"), version.replace("1.8", "8"));
    }
}
