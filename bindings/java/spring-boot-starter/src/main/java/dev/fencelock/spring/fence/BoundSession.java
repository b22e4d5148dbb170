package dev.fencelock.spring.fence;

import dev.fencelock.jdbc.Fence;
import java.util.Map;
import org.springframework.transaction.support.ResourceHolderSupport;

/** A JDBC connection or MongoDB session that Spring has bound to the thread. */
final class BoundSession {
    /** The {@code DataSource} or {@code MongoDatabaseFactory}. */
    final Object factory;

    /** Spring's holder, which is another object for each open transaction. */
    final ResourceHolderSupport holder;

    /** The URL or name of the database, which tells the routes of one factory apart. */
    final String address;

    final Fence.Session session;

    BoundSession(Map.Entry<Object, Object> resource, String address, Fence.Session session) {
        this.factory = resource.getKey();
        this.holder = (ResourceHolderSupport) resource.getValue();
        this.address = address;
        this.session = session;
    }
}
