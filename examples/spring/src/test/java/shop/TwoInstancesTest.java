package shop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.Writer;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Runs two instances of the shop, with 200 buyers at once. */
class TwoInstancesTest {
    private static final int STOCK = 100;
    private static final int BUYERS = 200;
    private static final int INVOICES = 50;
    private static final Pattern PORT = Pattern.compile("Tomcat started on port (\\d+)");

    private final HttpClient http =
            HttpClient.newBuilder().connectTimeout(Duration.ofSeconds(30)).build();

    private static Process start(String database) throws IOException {
        return new ProcessBuilder(
                        Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                        "-XX:TieredStopAtLevel=1",
                        "-jar",
                        System.getProperty("service"),
                        "--server.port=0",
                        "--shop.stock=" + STOCK,
                        "--fencelock.url=" + System.getenv("FENCELOCK_TEST_REDIS_URL"),
                        "--spring.datasource.url=" + database)
                .redirectErrorStream(true)
                .start();
    }

    /** Returns the port of an instance, which must start without Java's warning about native access. */
    private static int port(Process instance) throws IOException {
        StringBuilder log = new StringBuilder();
        BufferedReader output = instance.inputReader();
        for (String line = output.readLine(); line != null; line = output.readLine()) {
            log.append(line).append('\n');
            Matcher found = PORT.matcher(line);
            if (found.find()) {
                // The client has loaded the native library by now.
                assertTrue(log.indexOf("fencelock keeps its locks in") >= 0, log::toString);
                assertFalse(log.indexOf("WARNING") >= 0, log::toString);
                // Keep reading, because a full pipe would block the instance.
                Thread.ofPlatform().daemon().start(() -> drain(output));
                return Integer.parseInt(found.group(1));
            }
        }
        throw new AssertionError("the instance did not start:\n" + log);
    }

    private static void drain(BufferedReader output) {
        try {
            output.transferTo(Writer.nullWriter());
        } catch (IOException closed) {
            // The instance has ended.
        }
    }

    private CompletableFuture<HttpResponse<String>> get(int port, String path) {
        URI uri = URI.create("http://127.0.0.1:" + port + path);
        return http.sendAsync(
                HttpRequest.newBuilder(uri).timeout(Duration.ofSeconds(60)).build(),
                HttpResponse.BodyHandlers.ofString());
    }

    @Test
    void everyUnitIsSoldOnceOverPostgresql() throws Exception {
        String server = System.getenv("FENCELOCK_TEST_POSTGRESQL_URL");
        assertTrue(server != null, "FENCELOCK_TEST_POSTGRESQL_URL is not set");
        String address = server.substring(server.indexOf('@') + 1);
        everyUnitIsSoldOnce("jdbc:postgresql://" + address + "?user=shop");
    }

    @Test
    void everyUnitIsSoldOnceOverSqlite(@TempDir Path folder) throws Exception {
        everyUnitIsSoldOnce("jdbc:sqlite:" + folder.resolve("shop.db") + "?busy_timeout=20000");
    }

    private void invoiceNumbersHaveNoGapsOrDuplicates(int[] ports) throws Exception {
        List<CompletableFuture<HttpResponse<String>>> requests = new ArrayList<>();
        for (int invoice = 0; invoice < INVOICES; invoice++) {
            URI uri = URI.create("http://127.0.0.1:" + ports[invoice % 2] + "/invoice");
            HttpRequest request = HttpRequest.newBuilder(uri)
                    .POST(HttpRequest.BodyPublishers.noBody())
                    .build();
            requests.add(http.sendAsync(request, HttpResponse.BodyHandlers.ofString()));
        }
        TreeSet<Integer> numbers = new TreeSet<>();
        for (CompletableFuture<HttpResponse<String>> request : requests) {
            numbers.add(Integer.valueOf(request.get(90, TimeUnit.SECONDS).body()));
        }
        assertEquals(INVOICES, numbers.size());
        assertEquals(INVOICES - 1, numbers.last() - numbers.first());
    }

    private void everyUnitIsSoldOnce(String database) throws Exception {
        String product = "p" + System.nanoTime();
        List<Process> instances = new ArrayList<>();
        try {
            // Start them one after the other, because the first one creates the tables.
            int[] ports = new int[2];
            for (int instance = 0; instance < 2; instance++) {
                instances.add(start(database));
                ports[instance] = port(instances.get(instance));
            }
            assertEquals(
                    "Product " + product + ": 100 in all, 100 left",
                    get(ports[0], "/product/" + product).get().body());

            List<CompletableFuture<HttpResponse<String>>> requests = new ArrayList<>();
            for (int buyer = 0; buyer < BUYERS; buyer++) {
                requests.add(get(ports[buyer % 2], "/product/order/" + product));
            }
            TreeMap<Integer, Integer> statuses = new TreeMap<>();
            TreeMap<String, Integer> orders = new TreeMap<>();
            for (CompletableFuture<HttpResponse<String>> request : requests) {
                HttpResponse<String> reply = request.get(90, TimeUnit.SECONDS);
                statuses.merge(reply.statusCode(), 1, Integer::sum);
                boolean sold = reply.statusCode() == 200;
                assertTrue(reply.body().startsWith(sold ? "Success: order" : "Failure: "), reply.body());
                if (sold) {
                    orders.merge(reply.body().split("\\.")[0], 1, Integer::sum);
                }
            }
            System.out.println("replies by status: " + statuses);
            // Every unit was sold once. Every other buyer got status 409.
            assertEquals(STOCK, statuses.get(200));
            assertEquals(BUYERS - STOCK, statuses.get(409));
            assertEquals(STOCK, orders.size());
            assertEquals(
                    "Product " + product + ": 100 in all, 0 left",
                    get(ports[1], "/product/" + product).get().body());
            invoiceNumbersHaveNoGapsOrDuplicates(ports);
        } finally {
            for (Process instance : instances) {
                instance.destroy();
                assertTrue(instance.waitFor(30, TimeUnit.SECONDS), "the instance did not exit");
            }
        }
    }
}
