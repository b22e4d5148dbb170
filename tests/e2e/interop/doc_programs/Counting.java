import java.util.ArrayList;
import java.util.List;

/** A number that only the lock under test guards. An overlap of two holders loses an increment. */
final class Counting {
    private static final int ROUNDS = 25;
    private static volatile int value;

    private Counting() {}

    static void increment() {
        int before = value;
        try {
            Thread.sleep(1);
        } catch (InterruptedException e) {
            throw new IllegalStateException(e);
        }
        value = before + 1;
    }

    /** Returns the number of increments lost by two threads of each of these tasks. */
    static int lost(Runnable one, Runnable other) throws InterruptedException {
        value = 0;
        List<Thread> threads = new ArrayList<>();
        for (Runnable once : List.of(one, other, one, other)) {
            Runnable rounds = () -> {
                for (int left = ROUNDS; left > 0; left--) {
                    once.run();
                }
            };
            threads.add(new Thread(rounds));
        }
        threads.forEach(Thread::start);
        for (Thread thread : threads) {
            thread.join();
        }
        return threads.size() * ROUNDS - value;
    }
}
