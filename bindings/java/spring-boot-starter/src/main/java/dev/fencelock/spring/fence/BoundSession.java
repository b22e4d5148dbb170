package dev.fencelock.spring.fence;

import dev.fencelock.jdbc.Fence;
import org.springframework.transaction.support.ResourceHolderSupport;

/**
 * A JDBC connection or MongoDB session that Spring has bound to the thread.
 *
 * @param factory the {@code DataSource} or {@code MongoDatabaseFactory}
 * @param holder Spring's holder, which is another object for each open transaction
 * @param address the URL or name of the database, which tells the routes of one factory apart
 * @param session runs the fence's statements
 */
record BoundSession(Object factory, ResourceHolderSupport holder, String address, Fence.Session session) {}
