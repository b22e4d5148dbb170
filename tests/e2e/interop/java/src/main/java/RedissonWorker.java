import java.io.IOException;
import java.io.PrintStream;
import java.net.InetAddress;
import java.net.Socket;
import java.net.URI;
import java.util.Scanner;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/**
 * Runs {@link OutageWorker}s with Redisson's RLock under Sentinel. They share a JVM, because a small
 * machine can't start one every few seconds, but each has its own client.
 *
 * <p>Each input line is a port on loopback, which a new worker uses for its requests and events.
 */
record RedissonWorker(RedissonClient client) implements OutageWorker.Client {
    public static void main(String[] args) {
        var url = URI.create(args[0]);
        for (var input = new Scanner(System.in); input.hasNextInt(); ) {
            int port = input.nextInt();
            Thread.ofPlatform().start(() -> serve(url, port));
        }
        System.exit(0);
    }

    private static void serve(URI url, int port) {
        try (var socket = new Socket(InetAddress.getLoopbackAddress(), port)) {
            var worker = new OutageWorker(new PrintStream(socket.getOutputStream(), true));
            worker.run(() -> connect(url), socket.getInputStream());
        } catch (IOException | InterruptedException | RuntimeException error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static RedissonWorker connect(URI url) {
        var config = new Config();
        var sentinels = config.useSentinelServers().setMasterName(url.getPath().substring(1));
        for (var host : url.getAuthority().split(",")) {
            sentinels.addSentinelAddress("redis://" + host);
        }
        return new RedissonWorker(Redisson.create(config));
    }

    @Override
    public OutageWorker.Lease acquire(String name, boolean waits) {
        var lock = client.getLock(name);
        if (waits) {
            lock.lock();
        } else if (!lock.tryLock()) {
            return null;
        }
        // An IllegalMonitorStateException proves no loss, because a repeated release can throw it too.
        return () -> {
            lock.unlock();
            return true;
        };
    }

    @Override
    public void close() {
        client.shutdown();
    }
}
