package dev.fencelock.spring.autoconfigure;

import static dev.fencelock.spring.autoconfigure.ServerSettingsTest.mongoDb;
import static dev.fencelock.spring.autoconfigure.ServerSettingsTest.redis;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.Logger;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.read.ListAppender;
import dev.fencelock.FencelockException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.function.Function;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.slf4j.LoggerFactory;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ApplicationContext;

/** Tests that the starter's errors and log lines show no part of a password that lacks percent-encoding. */
class PasswordsTest {
    /** The reserved characters of RFC 3986. */
    private static final String RESERVED = ":/?#[]@!$&'()*+,;=";

    /** A parser can take the digits for a port, and the letters for a host, a path or an option. */
    private static final String[] PARTS = {"47110", "Zq7xK", "9wVb3"};

    private final Logger logger = (Logger) LoggerFactory.getLogger(ClientFactory.class);
    private final ListAppender<ILoggingEvent> log = new ListAppender<>();

    @BeforeEach
    void captureTheLog() {
        log.start();
        logger.addAppender(log);
        logger.setAdditive(false);
        logger.setLevel(Level.TRACE);
    }

    @AfterEach
    void restoreTheLog() {
        logger.detachAppender(log);
        logger.setAdditive(true);
        logger.setLevel(null);
    }

    private static List<String> passwords() {
        List<String> passwords = new ArrayList<>(Arrays.asList(
                "47110?Zq7xK=9wVb3",
                "47110/0?Zq7xK=9wVb3",
                "Zq7xK@9wVb3/0?a=b",
                "47110/0?authZq7xK=9wVb3",
                "47110?appName=9wVb3"));
        for (char reserved : RESERVED.toCharArray()) {
            passwords.add("47110" + reserved + "9wVb3");
            passwords.add("Zq7xK" + reserved + "9wVb3");
        }
        return passwords;
    }

    /** Returns the starter's log line, or its error with all causes. */
    private String outputOf(String url, ApplicationContext context) {
        FencelockProperties properties = new FencelockProperties();
        properties.setUrl(url);
        log.list.clear();
        try {
            ClientFactory.connect(properties, context).close();
        } catch (FencelockException error) {
            assertThat(error).hasNoCause();
            return error.toString();
        }
        assertThat(log.list).isNotEmpty();
        return log.list.toString();
    }

    private void assertShowsNoPassword(String template, Function<String, ApplicationContextRunner> app) {
        List<String> checked = new ArrayList<>();
        for (String password : passwords()) {
            String url = String.format(template, password);
            app.apply(url).run(context -> {
                // Spring Boot's own beans reject some URLs before the starter sees them.
                if (catchThrowable(() -> context.getBeansOfType(Object.class)) == null) {
                    assertThat(outputOf(null, context)).as(url).doesNotContain(PARTS);
                    checked.add(password);
                }
            });
        }
        assertThat(checked).contains("47110?Zq7xK=9wVb3", "Zq7xK&9wVb3");
    }

    @Test
    void theMongoDbUriOfSpringBoot() {
        assertShowsNoPassword("mongodb://shop:%s@127.0.0.1:1/shop", uri -> mongoDb("uri=" + uri));
    }

    @Test
    void theRedisUrlOfSpringBoot() {
        assertShowsNoPassword("redis://shop:%s@127.0.0.1:1", url -> redis("url=" + url));
    }

    @ParameterizedTest
    @ValueSource(
            strings = {
                "redis://:%s@a",
                "redis://shop:%s@a:1/0?fl.prefix=lock:",
                "redis-cluster://shop:%s@a,b",
                "redis-sentinel://shop:%s@a,b/main",
                "redis-quorum://shop:%s@a,b,c",
                "unix://shop:%s@/run/redis.sock",
                "mongodb://shop:%s@a.invalid/shop?fl.collection=shop.locks",
                "zookeeper://shop:%s@a.invalid/shop"
            })
    void aPasswordBeforeTheHost(String template) {
        for (String password : passwords()) {
            String url = String.format(template, password);
            assertThat(outputOf(url, null)).as(url).doesNotContain(PARTS);
        }
    }

    @ParameterizedTest
    @ValueSource(
            strings = {
                "mongodb://shop@a.invalid/?fl.collection=a.b?fl.password=Zq7xK",
                "mongodb://shop@a.invalid/?fl.collection=a.b?fl.password=Zq7xK$",
                "mongodb://shop@a.invalid/?fl.collection=a.b,fl.password=Zq7xK",
                "mongodb://shop@a.invalid/?fl.password=a?fl.collection=Zq7xK.9wVb3",
                "mongodb://shop@a.invalid/?w=1?fl.password=Zq7xK",
                "mongodb://shop@a.invalid/?fl.collection=locks,password=Zq7xK",
                "mongodb://shop@a.invalid:1&fl.password=Zq7xK",
                "redis://a/?password=a?fl.prefix=Zq7xK",
                "redis://a/?fl.prefix=a?password=Zq7xK",
                "redis://a/?fl.prefix=a;password=Zq7xK",
                "redis://a/?fl.replicas=auto?password=Zq7xK",
                "redis://a/?fl.request_timeout_ms=500?password=Zq7xK",
                "redis://a/?db=1?password=Zq7xK",
                "redis-sentinel://a/main&fl.sentinel_password=Zq7xK",
                "zookeeper://shop@a.invalid/?fl.password=a?fl.root=/Zq7xK",
                "zookeeper://shop@a.invalid/?fl.root=a;fl.password=Zq7xK",
                "zookeeper://shop@a.invalid/?fl.root=/a?fl.password=Zq7xK",
                "zookeeper://shop@a.invalid/?fl.node_layout=kazoo?fl.password=Zq7xK"
            })
    void aPasswordNextToAMistypedSeparator(String url) {
        assertThat(outputOf(url, null)).doesNotContain(PARTS);
    }

    @ParameterizedTest
    @CsvSource(
            delimiter = '|',
            value = {
                "redis://u:secret@a:1/2                             | redis://a:1/2, with",
                "redis-sentinel://a,b/s?fl.sentinel_password=secret | redis-sentinel://a,b/s, with",
                "redis://a?password=sec@ret                         | redis:*** (",
                "memory:shop                                        | memory:shop ("
            })
    void theLogShowsNoSecret(String url, String shown) {
        assertThat(outputOf(url, null)).contains("keeps its locks in " + shown).doesNotContain("secret", "sec@");
    }

    @Test
    void whitespaceAroundAUrlDoesNotChangeTheLog() {
        assertThat(outputOf("\ufeff mongodb://shop:Zq7xK@a.invalid/?fl.collection=a.b\r\n", null))
                .endsWith("in mongodb://a.invalid, in the collection \"a.b\" (from fencelock.url)]");
        assertThat(outputOf(" memory:\n", null)).contains("they exclude no other process");
    }

    @Test
    void aPasswordMayEndWithAnEqualsSign() {
        assertThat(outputOf("redis://:Zq7xK==@a/?fl.prefix=lock:", null))
                .contains("keeps its locks in redis://a/, with the prefix \"lock:\" (");
    }

    @Test
    void anAmpersandEndsAPasswordInAnOption() {
        assertThat(outputOf("redis://a/?password=Zq7xK==&fl.prefix=lock:", null))
                .contains("keeps its locks in redis://a/, with the prefix \"lock:\" (");
        assertThat(outputOf("mongodb://shop@a.invalid/?fl.password=Zq7xK&fl.collection=a.b", null))
                .contains("in mongodb://a.invalid, in the collection \"a.b\" (from fencelock.url)");
    }
}
