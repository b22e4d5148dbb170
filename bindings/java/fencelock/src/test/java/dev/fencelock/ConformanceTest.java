package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;
import tools.jackson.databind.DeserializationFeature;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.databind.json.JsonMapper;

/**
 * Runs the cases of tests/conformance, one test for each case and backend. The README there
 * describes them.
 */
class ConformanceTest {
    static final ObjectMapper JSON = JsonMapper.builder()
            .enable(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS)
            .build();

    @TempDir
    static Path directory;

    /** Cases run concurrently, because they mostly wait. Each has its own namespace. */
    @TestFactory
    @Execution(ExecutionMode.CONCURRENT)
    List<DynamicTest> cases() throws Exception {
        ProcessBuilder command = new ProcessBuilder("python3", "../../../tests/conformance/cases.py", "java");
        command.environment().putIfAbsent("FENCELOCK_TEST_TIER", "quick");
        Process script = command.redirectError(ProcessBuilder.Redirect.INHERIT).start();
        JsonNode cases = JSON.readTree(script.getInputStream());
        assertEquals(0, script.waitFor());
        List<DynamicTest> tests = new ArrayList<>();
        for (JsonNode testCase : cases) {
            String name = testCase.get("name").asString();
            // `make test-java K=…` chooses tests by their names.
            if (name.contains(System.getProperty("cases", ""))) {
                tests.add(DynamicTest.dynamicTest(name, () -> run(testCase)));
            }
        }
        return tests;
    }

    static void run(JsonNode testCase) throws Exception {
        assumeTrue(testCase.get("skip").isNull(), testCase.get("skip").asString());
        String set = System.getenv("FENCELOCK_URL");
        assertTrue(set == null || set.isEmpty(), "unset FENCELOCK_URL for these tests");
        try (CaseRunner runner = new CaseRunner(testCase.get("backend").asString(), directory)) {
            int number = 0;
            for (JsonNode step : testCase.get("steps")) {
                number++;
                // Each step has its own thread, because a thread can acquire its own lock again. If
                // a step hangs, only its case must fail. Closing the clients then ends the step.
                FutureTask<Void> task = new FutureTask<>(() -> {
                    runner.runStep(step);
                    return null;
                });
                new Thread(task).start();
                try {
                    task.get(30, TimeUnit.SECONDS);
                } catch (Exception e) {
                    String what = step.toString();
                    throw new AssertionError(
                            "step " + number + ": " + what.substring(0, Math.min(2000, what.length())), e);
                } finally {
                    task.cancel(true);
                }
            }
        }
    }
}
