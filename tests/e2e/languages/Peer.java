import dev.fencelock.Fencelock;
import dev.fencelock.LockOptions;
import dev.fencelock.NamedLock;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;

/** The Java process of the test with all languages. See test_one_lock.py. */
class Peer {
    public static void main(String[] arguments) throws Exception {
        String url = arguments[0];
        String name = arguments[1];
        int rounds = Integer.parseInt(arguments[2]);
        Path file = Path.of(arguments[3]);
        int limit = Integer.parseInt(arguments[4]);
        LockOptions defaults = LockOptions.defaults();

        try (Fencelock client = Fencelock.connect(url)) {
            NamedLock lock = client.lock(name, limit == 0 ? defaults.shared() : defaults.limit(limit));
            System.out.println("ready");
            System.in.readAllBytes();
            for (int round = 0; round < rounds; round++) {
                lock.lock();
                try {
                    say(file, "java " + lock.token());
                    Thread.sleep(1);
                    say(file, "java end");
                } finally {
                    lock.unlock();
                }
            }
        }
    }

    private static void say(Path file, String line) throws Exception {
        Files.writeString(file, line + "\n", StandardOpenOption.APPEND);
    }
}
