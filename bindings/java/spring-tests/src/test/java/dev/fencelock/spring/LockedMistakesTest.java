package dev.fencelock.spring;

import static java.util.Collections.singleton;
import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.fencelock.InvalidArgumentException;
import jakarta.annotation.PostConstruct;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.aopalliance.intercept.MethodInterceptor;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.context.annotation.Bean;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.data.domain.Page;
import org.springframework.data.util.Streamable;
import org.springframework.http.ResponseEntity;
import org.springframework.scheduling.annotation.Async;
import org.springframework.web.context.request.async.DeferredResult;
import org.springframework.web.context.request.async.WebAsyncTask;
import org.springframework.web.servlet.mvc.method.annotation.SseEmitter;
import org.springframework.web.servlet.mvc.method.annotation.StreamingResponseBody;
import reactor.core.publisher.Mono;

/** One start fails with the mistakes of all methods below, and with no others. */
class LockedMistakesTest {
    private static final String BARE = "only #{...} is evaluated";
    private static final String DEFERRED = "whose work can run after the lock has ended";

    private static String report;

    /** A part of each line that the start reports for the method. */
    @Retention(RetentionPolicy.RUNTIME)
    @interface Reports {
        String[] value();
    }

    @Retention(RetentionPolicy.RUNTIME)
    @Locked("stock")
    @interface StockLock {}

    static class Names {
        @Locked("'product/' + #id")
        @Reports(BARE)
        public void cacheable(long id) {}

        @Locked("@keys.current")
        @Reports(BARE)
        public void bean() {}

        @Locked("#id")
        @Reports(BARE)
        public void variable(long id) {}

        @Locked("product/{id}")
        @Reports(BARE)
        public void pathVariable(long id) {}

        @Locked("product/%d")
        @Reports(BARE)
        public void format(long id) {}

        @Locked("#{#shop}/#id")
        @Reports(BARE)
        public void half(long shop, long id) {}

        @Locked("product/#{id}")
        @Reports("Write #id for a parameter")
        public void property(long id) {}

        @Locked("product/#{#ids.![#this + #offset]}")
        @Reports("#offset is unknown. The method has #ids")
        public void unknownVariable(List<Long> ids) {}

        @Locked("${shop.missing}/import")
        @Reports("placeholder can't be resolved")
        public void placeholder() {}

        @Locked("account/${path}")
        @Reports("Write #{#path}")
        public void placeholderForParameter(String path) {}

        @Locked("product/#{#id")
        @Reports("No ending suffix")
        public void malformed(long id) {}

        @Locked({"", "~fl/#{#id}"})
        @Reports({"is empty", "begins with `~fl`"})
        public void invalid(long id) {}

        @Locked({})
        @Reports("has no name")
        public void none() {}

        @Locked({"{tag}/#{#product.id}/#{#products.?[stock > 0].![id]}", "issue#7/#{#counts[key]}#{'#a'}"})
        public void valid(Product product, List<Product> products, Map<String, Long> counts) {}
    }

    static class Options {
        @Locked(value = "a", timeout = "soon", minHold = "5", maxHold = "60")
        @Reports({
            "timeout \"soon\" isn't a duration",
            "minHold \"5\" isn't a duration",
            "maxHold \"60\" isn't a duration"
        })
        public void times() {}

        @Locked(value = "a", timeout = "-1s", minHold = "2d")
        @Reports({"timeout", "min_hold"})
        public void ranges() {}

        @Locked(value = "a", timeout = "${shop.missing}")
        @Reports("placeholder can't be resolved")
        public void timePlaceholder() {}

        @Locked(value = "a", maxHold = "99ms")
        @Reports("max_hold")
        public void shortMaxHold() {}

        @Locked(value = "a", limit = 0)
        @Reports("limit is 0")
        public void limit() {}

        @Locked(value = "a", limit = 2, shared = true)
        @Reports("can't be combined")
        public void sharedWithLimit() {}

        @Locked(value = "a", fair = false, shared = true)
        public void validReader() {}

        @Locked(value = "a", fair = false, limit = 2)
        public void validSemaphore() {}

        @Locked(value = "a", fair = false, minHold = "1m")
        public void validJob() {}

        @Locked(value = "a", shared = true, fence = true)
        @Reports("needs an exclusive lock")
        public void sharedWithFence() {}

        @Locked(value = "a", skipIfLocked = true, timeout = "1s")
        @Reports({"can't have a timeout", "no int to return"})
        public int skip() {
            return 1;
        }

        @Locked("a")
        @StockLock
        @Reports("different @Locked annotations")
        public void twice() {}

        @Locked(value = "a", timeout = "0", minHold = "PT1M", maxHold = "${shop.longest:5m}")
        public void validTimes() {}
    }

    @StockLock
    static class OnClass {}

    static class Modifiers implements InitializingBean {
        @Locked(value = "#id", limit = -1)
        @Reports({"Remove \"final\"", BARE, "limit"})
        public final void finalMethod(long id) {}

        @Locked("a")
        @Reports("Remove \"private\"")
        private void privateMethod() {}

        @Locked("a")
        @Reports("Remove \"static\"")
        public static void staticMethod() {}

        @Locked("a")
        @PostConstruct
        @Reports("lifecycle method")
        public void warmUp() {}

        @Locked("a")
        @javax.annotation.PreDestroy
        @Reports("lifecycle method")
        public void coolDown() {}

        @Locked("a")
        @Override
        @Reports("lifecycle method")
        public void afterPropertiesSet() {}

        @Locked("a")
        protected void validProtected() {}

        @Locked("a")
        void validInPackage() {}
    }

    /** The bean is a proxy, so these methods need no bodies. */
    interface Results {
        @Locked("a")
        @Reports(DEFERRED)
        Callable<String> callable();

        @Locked("a")
        @Reports(DEFERRED)
        Runnable runnable();

        @Locked("a")
        @Reports(DEFERRED)
        Supplier<String> supplier();

        @Locked("a")
        @Reports(DEFERRED)
        IntStream stream();

        @Locked("a")
        @Reports(DEFERRED)
        DeferredResult<String> deferredResult();

        @Locked("a")
        @Reports(DEFERRED)
        WebAsyncTask<String> task();

        @Locked("a")
        @Reports(DEFERRED)
        ResponseEntity<StreamingResponseBody> download();

        @Locked("a")
        @Reports(DEFERRED)
        SseEmitter emitter();

        @Locked("a")
        @Reports(DEFERRED)
        Mono<String> mono();

        @Locked("a")
        @Reports(DEFERRED)
        CompletionStage<String> stage();

        @Locked("a")
        @Reports(DEFERRED)
        List<? extends Future<String>> futures();

        @Locked("a")
        @Async
        @Reports(DEFERRED)
        CompletableFuture<Stream<String>> async();

        @Locked("a")
        @Async
        void validAsyncOnTheCallersThread();

        @Locked("a")
        ResponseEntity<Page<Product>> validPage();

        @Locked("a")
        Optional<Streamable<Class<? extends Runnable>>> validRows();

        @Locked("a")
        <T extends Comparable<T>> T validRecursiveType();
    }

    /** Returns the message with which the start fails. */
    static String failureOf(App app) {
        Throwable error = assertThrows(RuntimeException.class, app.set("logging.level.root=off")::start);
        Throwable cause = NestedExceptionUtils.getMostSpecificCause(error);
        assertThat(cause).isInstanceOf(InvalidArgumentException.class);
        return Stream.concat(Stream.of(cause), Arrays.stream(cause.getSuppressed()))
                .map(Throwable::getMessage)
                .collect(Collectors.joining("\n"));
    }

    static class ResultsBean {
        @Bean
        Results results() {
            return ProxyFactory.getProxy(Results.class, (MethodInterceptor) call -> null);
        }
    }

    @BeforeAll
    static void start() {
        App app = new App().beans(Names.class, Options.class, Modifiers.class);
        report = failureOf(app.beans(OnClass.class, ResultsBean.class));
    }

    static Stream<Method> methods() {
        return Stream.of(Names.class, Options.class, Modifiers.class, Results.class)
                .flatMap(type -> Arrays.stream(type.getDeclaredMethods()))
                .filter(method -> !method.isSynthetic() && method.isAnnotationPresent(Locked.class));
    }

    @ParameterizedTest
    @MethodSource("methods")
    void theStartReportsExactlyTheMistakesOf(Method method) {
        List<String> lines = Arrays.stream(report.split("(?m)^@Locked on "))
                .filter(paragraph -> paragraph.startsWith(LockedMethod.describe(method)))
                .flatMap(paragraph -> Arrays.stream(paragraph.split("\n  - ")).skip(1))
                .toList();
        Reports reports = method.getAnnotation(Reports.class);
        String[] expected = reports == null ? new String[0] : reports.value();
        assertThat(lines).hasSameSizeAs(expected);
        for (String part : expected) {
            assertThat(lines).as(part).anyMatch(line -> line.contains(part));
        }
    }

    @Test
    void aReactiveResultNamesTheAsynchronousForm() {
        assertThat(report).containsPattern("returns a reactor.core.publisher.Mono.*withLockAsync");
    }

    @Test
    void aComposedAnnotationOnAClassIsReported() {
        assertThat(report).contains("$OnClass:\n  - @Locked has no effect on a class");
    }

    @Test
    void noMessageSuggestsAsync() {
        assertThat(report).doesNotContain("@Async");
    }

    @Test
    void missingParameterNamesNameTheCompilerFlag() {
        assertThat(new NameTemplate("product/#{#id}").findMistakes(singleton("p0")))
                .singleElement()
                .asString()
                .contains("Compile with -parameters");
    }
}
