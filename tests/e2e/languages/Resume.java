import dev.fencelock.Fencelock;
import dev.fencelock.LockLostException;
import dev.fencelock.RustLock;

/** Gets one job twice, and passes its lease on: URL DETACHED. See test_travel.py. */
class Resume {
    public static void main(String[] arguments) {
        try (Fencelock client = Fencelock.connect(arguments[0])) {
            for (int delivery = 0; delivery < 2; delivery++) {
                try (RustLock held = client.resume(arguments[1])) {
                    System.out.println(held.token() + " " + held.detach());
                } catch (LockLostException duplicate) {
                    System.out.println(duplicate.code());
                }
            }
        }
    }
}
