package dev.fencelock.spring.autoconfigure;

import dev.fencelock.jdbc.Fence;
import dev.fencelock.spring.autoconfigure.FencelockProperties.InitializeSchema;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.List;
import java.util.Locale;
import javax.sql.DataSource;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.beans.BeanWrapper;
import org.springframework.beans.PropertyAccessorFactory;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.context.annotation.Condition;
import org.springframework.context.annotation.ConditionContext;
import org.springframework.core.type.AnnotatedTypeMetadata;
import org.springframework.util.ClassUtils;

/**
 * Creates the fence table in the primary data source.
 *
 * <p>It runs after the migrations. They may create the table themselves, and Flyway rejects a schema that
 * already has a table.
 */
final class FenceTableInitializer implements SmartInitializingSingleton {
    private static final Log LOG = LogFactory.getLog(FenceTableInitializer.class);

    private final ObjectProvider<DataSource> sources;
    private final InitializeSchema mode;

    FenceTableInitializer(ObjectProvider<DataSource> sources, InitializeSchema mode) {
        this.sources = sources;
        this.mode = mode;
    }

    /** Matches if a table may have to be created. */
    static final class IsNeeded implements Condition {
        @Override
        public boolean matches(ConditionContext context, AnnotatedTypeMetadata metadata) {
            InitializeSchema mode = Binder.get(context.getEnvironment())
                    .bind("fencelock.jdbc.initialize-schema", InitializeSchema.class)
                    .orElse(InitializeSchema.EMBEDDED);
            boolean hasH2 = ClassUtils.isPresent("org.h2.Driver", context.getClassLoader());
            return mode == InitializeSchema.ALWAYS || mode == InitializeSchema.EMBEDDED && hasH2;
        }
    }

    @Override
    public void afterSingletonsInstantiated() {
        try {
            DataSource source = sources.getObject();
            if (mode == InitializeSchema.ALWAYS || isEmbedded(source)) {
                createTable(source);
            }
        } catch (SQLException | RuntimeException error) {
            String message = "fencelock can't create the table fencelock_fence in the primary data source";
            if (mode == InitializeSchema.ALWAYS) {
                throw new IllegalStateException(message + ". Create the table in a migration", error);
            }
            // This mode is the default, so it must not stop an application that started without it.
            LOG.debug(message, error);
        }
    }

    /**
     * Prefers the URL of a pool, because a connection to a server that is down would delay startup.
     */
    private static boolean isEmbedded(DataSource source) throws SQLException {
        BeanWrapper pool = PropertyAccessorFactory.forBeanPropertyAccess(source);
        for (String property : List.of("jdbcUrl", "url")) {
            if (pool.isReadableProperty(property)) {
                return String.valueOf(pool.getPropertyValue(property)).contains(":h2:mem");
            }
        }
        try (Connection connection = source.getConnection()) {
            return connection.getMetaData().getURL().contains(":h2:mem");
        }
    }

    private static void createTable(DataSource source) throws SQLException {
        try (Connection connection = source.getConnection();
                Statement statement = connection.createStatement()) {
            String kind = connection.getMetaData().getDatabaseProductName().toLowerCase(Locale.ROOT);
            boolean autoCommit = connection.getAutoCommit();
            connection.setAutoCommit(true);
            try {
                if (!exists(statement)) {
                    statement.execute(Fence.createTable(kind));
                    LOG.info("fencelock created the table fencelock_fence");
                }
            } catch (SQLException error) {
                // Another instance may have started at the same moment.
                if (!exists(statement)) {
                    throw error;
                }
            } finally {
                connection.setAutoCommit(autoCommit);
            }
        }
    }

    /** Uses a query, because JDBC's metadata doesn't follow the search path as the fence does. */
    private static boolean exists(Statement statement) {
        try (ResultSet _ = statement.executeQuery("SELECT name FROM fencelock_fence WHERE 1 = 0")) {
            return true;
        } catch (SQLException missing) {
            return false;
        }
    }
}
