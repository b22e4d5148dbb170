import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.List;
import java.util.StringJoiner;
import java.util.stream.IntStream;

/** Operates one library on the JVM for the benchmark. {@code driver.py} describes the requests. */
public final class Driver {
    public static final int TTL_MS = 30_000;
    public static final int PERMITS = 5;

    /** One use of a feature. */
    public interface Operation {
        void run() throws Exception;

        /** Returns the duration of each run. */
        default String cycles(int count) throws Exception {
            StringJoiner times = new StringJoiner(",", "[", "]");
            for (int i = 0; i < count; i++) {
                long start = System.nanoTime();
                run();
                times.add(Long.toString(System.nanoTime() - start));
            }
            return times.toString();
        }
    }

    /** A connected library, which is used as its manual shows, with the same ttl as the others. */
    public interface Library {
        Operation prepare(String feature, List<String> names) throws Exception;
    }

    private Driver() {}

    /** Takes the backend's URL, the library, and the database's URL. */
    public static void main(String[] arguments) {
        try {
            serve(connect(arguments[0], arguments[1], arguments[2]));
        } catch (Throwable error) {
            error.printStackTrace();
        }
        // The threads of a peer would keep the process alive.
        System.exit(0);
    }

    private static Library connect(String url, String library, String database) throws Exception {
        return switch (library) {
            case "fencelock" -> new FencelockLibrary(url, database);
            case "locked" -> new LockedLibrary(url, database);
            // Only the profile `kotlin` compiles this class.
            case "kotlin" ->
                (Library) Class.forName("KotlinLibrary")
                        .getConstructor(String.class)
                        .newInstance(url);
            case "redisson" -> Peers.redisson(url, false);
            case "redisson-grouped" -> Peers.redisson(url, true);
            case "curator" -> Peers.curator(url);
            case "redisson-spring" -> LockedLibrary.inSpring(() -> Peers.redisson(url, false), database);
            case "curator-spring" -> LockedLibrary.inSpring(() -> Peers.curator(url), database);
            case "shedlock" -> ShedLockPeer.connect(url);
            case "for-update" -> Peers.forUpdate(database);
            default -> throw new IllegalArgumentException("unknown library " + library);
        };
    }

    private static void serve(Library library) throws Exception {
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        Operation operation = null;
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.replaceAll("[\\[\\]\" ]", "").split(",");
            if (words[0].equals("prepare")) {
                List<String> names = IntStream.range(0, Integer.parseInt(words[3]))
                        .mapToObj(index -> words[2] + "-" + index)
                        .toList();
                operation = library.prepare(words[1], names);
                System.out.println("null");
            } else {
                System.out.println(operation.cycles(Integer.parseInt(words[1])));
            }
        }
    }

    static void check(boolean isExpected) {
        if (!isExpected) {
            throw new IllegalStateException("the operation had an unexpected result");
        }
    }
}
