package dev.fencelock;

import java.io.File;
import java.nio.file.Files;
import java.util.Scanner;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import tools.jackson.databind.JsonNode;

/** The Java program of the platform tests. tests/README.md describes its commands. */
class Program {
    public static void main(String[] arguments) throws Exception {
        if (arguments[0].equals("cases")) {
            ConformanceTest.directory = Files.createTempDirectory("cases");
            ExecutorService threads = Executors.newFixedThreadPool(4);
            ConformanceTest.JSON
                    .readTree(new File("cases.json"))
                    .forEach(testCase -> threads.execute(() -> run(testCase)));
            threads.shutdown();
            return;
        }
        NamedLock lock = Fencelock.connect(arguments[1]).lock(arguments[2]);
        if (arguments[0].equals("exit")) {
            lock.lock();
            System.out.println(lock.token());
            return;
        }
        Scanner shop = new Scanner(System.in);
        System.out.println("ready");
        shop.nextInt();
        for (int stock = 1; stock > 0; lock.unlock()) {
            lock.lock();
            System.out.println("read " + lock.token());
            stock = shop.nextInt();
            if (stock > 0) {
                System.out.println("write " + (stock - 1));
                shop.nextInt();
            }
        }
    }

    private static void run(JsonNode testCase) {
        String error = null;
        try {
            ConformanceTest.run(testCase);
        } catch (Exception | AssertionError difference) {
            error = difference + ": " + difference.getCause();
        }
        String name = testCase.get("name").asString();
        System.out.println(
                ConformanceTest.JSON.createObjectNode().put("name", name).put("error", error));
    }
}
