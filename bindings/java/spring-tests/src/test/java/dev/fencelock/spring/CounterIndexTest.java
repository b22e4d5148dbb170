package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.mongodb.client.MongoDatabase;
import java.io.IOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.TimeUnit;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.bson.Document;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.dao.DuplicateKeyException;
import org.springframework.data.annotation.Id;
import org.springframework.data.mongodb.core.FindAndModifyOptions;
import org.springframework.data.mongodb.core.MongoTemplate;
import org.springframework.data.mongodb.core.query.Criteria;
import org.springframework.data.mongodb.core.query.Query;
import org.springframework.data.mongodb.core.query.Update;

/** Runs old counters on the index that libraries.md asks for. */
@Tag("slow")
class CounterIndexTest {
    private MongoShop shop;
    private Release before;
    private App app;
    private MongoTemplate mongo;

    /** Spring Data stores this key as {@code _id}, so no document has the field of the index. */
    static class CounterById {
        @Id
        String key;

        int value;
    }

    /** Creates the index with the arguments of the page's command. */
    static void createIndex(MongoDatabase database) throws IOException {
        Matcher command = Pattern.compile("`db\\.locks\\.createIndex\\((.*?), (.*?)\\)`")
                .matcher(Release.section("libraries.md", "A MongoDB counter"));
        assertTrue(command.find(), "the page no longer creates an index");
        Document index = Document.parse(command.group(2))
                .append("key", Document.parse(command.group(1)))
                .append("name", "key_1");
        database.runCommand(new Document("createIndexes", "locks").append("indexes", List.of(index)));
    }

    @BeforeEach
    void start(@TempDir Path folder) throws IOException {
        shop = new MongoShop("mongodb");
        createIndex(shop.database);
        // The old lock isn't renewed, so it could expire on a busy machine.
        before = new Release(folder, Release.replace(Release.example("mongodb-counter/before"), "10_000", "600_000"));
        app = before.start(shop.app());
        mongo = app.bean(MongoTemplate.class);
    }

    @AfterEach
    void stop() throws IOException {
        if (before != null) {
            before.close();
        }
        if (shop != null) {
            shop.close();
        }
    }

    private int countById(String key) {
        Query query = new Query(Criteria.where("key").is(key));
        FindAndModifyOptions options =
                FindAndModifyOptions.options().upsert(true).returnNew(true);
        return mongo.findAndModify(query, new Update().inc("value", 1), options, CounterById.class, "locks").value;
    }

    @Test
    void aCounterWhoseKeyIsItsIdCanHoldTwoNames() {
        assertThat(new int[] {countById("a"), countById("b"), countById("a")}).containsExactly(1, 1, 2);
    }

    @Test
    void g1ThePagesCounterHasOneHolderForEachName() {
        int callers = 8;
        int names = 50;
        CyclicBarrier start = new CyclicBarrier(callers);
        List<String> granted = new CopyOnWriteArrayList<>();
        List<CompletableFuture<Throwable>> threads = new ArrayList<>();
        for (int caller = 0; caller < callers; caller++) {
            threads.add(Race.spawn(() -> {
                for (int name = 0; name < names; name++) {
                    start.await(30, TimeUnit.SECONDS);
                    if ((Boolean) MigrationPagesTest.call(app, "mongoLock", "tryLock", "job/" + name)) {
                        granted.add("job/" + name);
                    }
                }
            }));
        }
        Race.await("all callers", () -> threads.stream().allMatch(CompletableFuture::isDone));
        assertThat(threads).map(CompletableFuture::join).containsOnlyNulls();
        assertThat(granted).doesNotHaveDuplicates();
        assertEquals(names, granted.size());
        // The race is rare, so this also repeats the insert of a caller who has lost it.
        assertThrows(DuplicateKeyException.class, () -> mongo.insert(new Document("key", "job/0"), "locks"));
    }
}
