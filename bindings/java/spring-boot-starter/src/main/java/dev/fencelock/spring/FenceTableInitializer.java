package dev.fencelock.spring;

import dev.fencelock.Fence;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Locale;
import javax.sql.DataSource;
import org.springframework.beans.factory.InitializingBean;

/** Creates the table of the fences if it is missing. */
final class FenceTableInitializer implements InitializingBean {
    private final DataSource source;

    FenceTableInitializer(DataSource source) {
        this.source = source;
    }

    @Override
    public void afterPropertiesSet() throws SQLException {
        try (Connection connection = source.getConnection();
                Statement statement = connection.createStatement()) {
            connection.setAutoCommit(true);
            if (exists(statement)) {
                return;
            }
            String kind = connection.getMetaData().getDatabaseProductName().toLowerCase(Locale.ROOT);
            try {
                statement.execute(Fence.createTable(kind));
            } catch (SQLException error) {
                // Another instance may have started at the same moment.
                if (!exists(statement)) {
                    throw error;
                }
            }
        }
    }

    private static boolean exists(Statement statement) {
        try (ResultSet nothing =
                statement.executeQuery("SELECT name FROM fencelock_fence WHERE 1 = 0")) {
            return true;
        } catch (SQLException missing) {
            return false;
        }
    }
}
