package dev.fencelock.spring;

import dev.fencelock.Fence;
import dev.fencelock.UnsupportedException;
import dev.fencelock.spring.FencelockProperties.InitializeSchema;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import javax.sql.DataSource;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.context.annotation.Condition;
import org.springframework.context.annotation.ConditionContext;
import org.springframework.core.type.AnnotatedTypeMetadata;
import org.springframework.util.ClassUtils;

/**
 * Creates the table of the fences in each fenced database that lacks it.
 *
 * <p>It runs after the migrations. They may create the table themselves, and Flyway rejects a schema that
 * already has a table.
 */
final class FenceTableInitializer implements SmartInitializingSingleton {
    private static final Log LOG = LogFactory.getLog(FenceTableInitializer.class);

    /** The SQLSTATE of a write to a PostgreSQL replica. */
    private static final String READ_ONLY = "25006";

    /** Matches if a table may have to be created. */
    static final class IsNeeded implements Condition {
        @Override
        public boolean matches(ConditionContext context, AnnotatedTypeMetadata metadata) {
            InitializeSchema mode =
                    Binder.get(context.getEnvironment())
                            .bind("fencelock.jdbc.initialize-schema", InitializeSchema.class)
                            .orElse(InitializeSchema.EMBEDDED);
            boolean hasH2 = ClassUtils.isPresent("org.h2.Driver", context.getClassLoader());
            return mode == InitializeSchema.ALWAYS || mode == InitializeSchema.EMBEDDED && hasH2;
        }
    }

    private final DatabaseBeans databases;
    private final boolean onlyEmbedded;

    /** The data sources that are unfenced or already done. */
    private final Set<Object> skipped = Collections.newSetFromMap(new IdentityHashMap<>());

    FenceTableInitializer(DatabaseBeans databases, FencelockProperties properties) {
        this.databases = databases;
        this.onlyEmbedded = properties.getJdbc().getInitializeSchema() == InitializeSchema.EMBEDDED;
    }

    @Override
    public void afterSingletonsInstantiated() {
        Map<String, DataSource> sources = databases.beans().getBeansOfType(DataSource.class, false, true);
        sources.keySet().stream().filter(databases::isListed).map(sources::get).forEach(skipped::add);
        sources.forEach(this::initialize);
    }

    private void initialize(String bean, DataSource source) {
        if (!skipped.add(source)) {
            return;
        }
        try {
            List<Object> routes = routes(source);
            if (routes != null) {
                routes.forEach(route -> initialize(bean, (DataSource) route));
            } else if (!onlyEmbedded || mayBeEmbedded(source)) {
                createTable(bean, source);
            }
        } catch (SQLException | RuntimeException error) {
            String message = "fencelock can't create the table fencelock_fence in the data source \"" + bean + "\"";
            if (!onlyEmbedded) {
                throw new IllegalStateException(
                        message + ". Create the table in a migration, or add the bean to fencelock.unfenced", error);
            }
            // This mode is the default, so it must not stop an application that started without it.
            LOG.debug(message, error);
        }
    }

    /** Returns the targets of a router, even behind a lazy proxy. Returns null for other data sources. */
    private static List<Object> routes(Object source) {
        // The second getter belongs to MyBatis-Plus's DynamicRoutingDataSource.
        for (String getter : Arrays.asList("getResolvedDataSources", "getDataSources")) {
            Object targets = Reflection.get(source, getter);
            if (targets instanceof Map) {
                List<Object> routes = new ArrayList<>(((Map<?, ?>) targets).values());
                routes.add(Reflection.get(source, "getResolvedDefaultDataSource"));
                routes.removeIf(route -> !(route instanceof DataSource));
                return routes;
            }
        }
        Object target = Reflection.get(source, "getTargetDataSource");
        return target == null ? null : routes(target);
    }

    /** Looks at the URL of a pool, because a connection to a server that is down would delay the start. */
    private static boolean mayBeEmbedded(Object source) {
        for (String getter : Arrays.asList("getJdbcUrl", "getUrl")) {
            Object url = Reflection.get(source, getter);
            if (url != null) {
                return isEmbedded(url.toString());
            }
        }
        Object target = Reflection.get(source, "getTargetDataSource");
        return target == null || mayBeEmbedded(target);
    }

    private static boolean isEmbedded(String url) {
        return url.contains(":h2:mem");
    }

    private void createTable(String bean, DataSource source) throws SQLException {
        try (Connection connection = source.getConnection();
                Statement statement = connection.createStatement()) {
            if (onlyEmbedded && !isEmbedded(connection.getMetaData().getURL())) {
                return;
            }
            String kind = connection.getMetaData().getDatabaseProductName().toLowerCase(Locale.ROOT);
            boolean autoCommit = connection.getAutoCommit();
            connection.setAutoCommit(true);
            try {
                if (!exists(statement) && !connection.isReadOnly() && !isMySqlReplica(kind, statement)) {
                    statement.execute(Fence.createTable(kind));
                    LOG.info("fencelock created the table fencelock_fence in the data source \"" + bean + "\"");
                }
            } catch (UnsupportedException error) {
                LOG.info("fencelock has no fence for " + kind + ", so the data source \"" + bean + "\" gets no table");
            } catch (SQLException error) {
                // Another instance may have started at the same moment.
                if (!READ_ONLY.equals(error.getSQLState()) && !exists(statement)) {
                    throw error;
                }
            } finally {
                connection.setAutoCommit(autoCommit);
            }
        }
    }

    /** Uses a query, because JDBC's metadata doesn't follow the search path as the fence does. */
    private static boolean exists(Statement statement) {
        try (ResultSet nothing = statement.executeQuery("SELECT name FROM fencelock_fence WHERE 1 = 0")) {
            return true;
        } catch (SQLException missing) {
            return false;
        }
    }

    /** An administrator can write to a replica of MySQL, and a table created there would stop the replication. */
    private static boolean isMySqlReplica(String kind, Statement statement) throws SQLException {
        if (!kind.equals("mysql") && !kind.equals("mariadb")) {
            return false;
        }
        try (ResultSet row = statement.executeQuery("SELECT @@read_only")) {
            return row.next() && !Arrays.asList("0", "OFF").contains(row.getString(1));
        }
    }
}
