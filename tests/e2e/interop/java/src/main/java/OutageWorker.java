import java.io.InputStream;
import java.io.PrintStream;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.Scanner;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;

/** The worker of tests/chaos/outages/worker.py, for the locks in Java. */
final class OutageWorker {
    private static final int WORK_MS = 300;
    private static final int SLOW_WORK_MS = 10_000;
    private static final int PAUSE_MS = 50;
    private static final int PAUSE_AFTER_ERROR_MS = 1_000;

    /** A connected client of a lock library. */
    interface Client {
        /** Acquires a lock, or returns null if the lock is busy and the caller doesn't wait. */
        Lease acquire(String name, boolean waits) throws Exception;

        /** Closes the client, although some threads may still wait for a lock. */
        void close();
    }

    /** A held lock. */
    interface Lease {
        /** Releases the lock, and returns false if the lock is known to have ended earlier. */
        boolean release() throws Exception;
    }

    private final PrintStream output;
    private final Set<String> held = ConcurrentHashMap.newKeySet();
    private final Set<String> slow = ConcurrentHashMap.newKeySet();
    private volatile boolean isStopping;
    private volatile boolean isExiting;

    OutageWorker(PrintStream output) {
        this.output = output;
    }

    /** Obeys the requests until they end, finishes the running blocks, and closes the client. */
    void run(Callable<Client> connect, InputStream requests) throws InterruptedException {
        var client = connectWithRetries(connect);
        var threads = Executors.newCachedThreadPool();
        var input = new Scanner(requests);
        int linger = 0;
        while (input.hasNext()) {
            var request = input.next();
            var name = input.next();
            if (request.equals("slow")) {
                slow.add(name);
            } else if (request.equals("linger")) {
                linger = Integer.parseInt(name);
            } else {
                threads.submit(() -> takeTurns(client, request, name));
            }
        }
        isStopping = true;
        threads.shutdown();
        threads.awaitTermination(linger, TimeUnit.SECONDS);
        while (!held.isEmpty()) {
            Thread.sleep(1);
        }
        isExiting = true;
        client.close();
        threads.shutdownNow();
    }

    private Client connectWithRetries(Callable<Client> connect) throws InterruptedException {
        while (true) {
            try {
                return connect.call();
            } catch (Exception error) {
                reportFailure("connect", error);
            }
        }
    }

    private Void takeTurns(Client client, String request, String name) throws InterruptedException {
        do {
            try {
                takeTurn(client, name, !request.equals("try"));
            } catch (Exception error) {
                if (isExiting) {
                    break;
                }
                reportFailure(name, error);
            }
            held.remove(name);
            Thread.sleep(PAUSE_MS);
        } while (request.equals("loop") && !isStopping);
        return null;
    }

    private void takeTurn(Client client, String name, boolean waits) throws Exception {
        var lease = client.acquire(name, waits);
        if (lease == null) {
            throw new IllegalStateException("a free lock was busy");
        }
        held.add(name);
        if (isStopping) {
            lease.release();
            return;
        }
        slow.remove(name);
        report("enter", name, "");
        Thread.sleep(WORK_MS);
        if (slow.contains(name)) {
            Thread.sleep(SLOW_WORK_MS);
        }
        report("exit", name, "");
        report(lease.release() ? "released" : "lost", name, "");
    }

    private void reportFailure(String name, Exception error) throws InterruptedException {
        report("failed", name, "%.300s".formatted(error).replace('\n', ' '));
        Thread.sleep(PAUSE_AFTER_ERROR_MS);
    }

    private void report(String kind, String name, String error) {
        long now = ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
        output.println(now + " " + kind + " " + name + " " + error);
    }
}
