package dev.fencelock.spring;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.sql.Connection;
import org.apache.ibatis.annotations.Insert;
import org.apache.ibatis.annotations.Mapper;
import org.apache.ibatis.annotations.Select;
import org.apache.ibatis.annotations.Update;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.SharedEntityManagerCreator;

/** The targets of {@link ScenarioTest} that use an SQL database. */
abstract class SqlTarget implements ScenarioTest.Target {
    private static final String READ = "SELECT stock FROM product WHERE id = 1";
    private static final String RECORD_SALE = "INSERT INTO sale VALUES (1)";
    private static final String DUPLICATE = "INSERT INTO product VALUES (1, 1)";

    private final String[] autoConfigurations;
    private Database database;
    private App app;

    SqlTarget(String... autoConfigurations) {
        this.autoConfigurations = autoConfigurations;
    }

    SqlTarget start(String kind) {
        database = new Database(kind);
        app = new App(database)
                .with(autoConfigurations)
                .beans(ScenarioTest.Buyer.class)
                .start();
        return this;
    }

    JdbcTemplate jdbc() {
        return app.bean(JdbcTemplate.class);
    }

    @Override
    public App app() {
        return app;
    }

    @Override
    public void commit() {
        jdbc().execute((Connection connection) -> {
            connection.commit();
            return null;
        });
    }

    @Override
    public void reset() {
        database.reset(1);
    }

    @Override
    public int stock() {
        return database.stock();
    }

    @Override
    public int sold() {
        return database.sold();
    }

    @Override
    public boolean hasWaiter() {
        return database.hasWaiter();
    }

    @Override
    public void close() {
        app.close();
        database.close();
    }

    static final class Jdbc extends SqlTarget {
        @Override
        public int read() {
            return jdbc().queryForObject(READ, Integer.class);
        }

        @Override
        public void sell(int stockLeft) {
            jdbc().update("UPDATE product SET stock = ? WHERE id = 1", stockLeft);
            jdbc().update(RECORD_SALE);
        }

        @Override
        public void fail() {
            jdbc().update(DUPLICATE);
        }
    }

    static final class Jpa extends SqlTarget {
        Jpa() {
            super(App.JPA);
        }

        private EntityManager entities() {
            return SharedEntityManagerCreator.createSharedEntityManager(app().bean(EntityManagerFactory.class));
        }

        @Override
        public int read() {
            return entities().find(Product.class, 1).stock;
        }

        @Override
        public void refresh() {
            entities().refresh(entities().find(Product.class, 1));
        }

        @Override
        public void sell(int stockLeft) {
            entities().find(Product.class, 1).stock = stockLeft;
            entities().flush();
            entities().createNativeQuery(RECORD_SALE).executeUpdate();
        }

        @Override
        public void fail() {
            entities().createNativeQuery(DUPLICATE).executeUpdate();
        }
    }

    static final class MyBatis extends SqlTarget {
        @Mapper
        interface Statements {
            @Select(READ)
            int read();

            @Update("UPDATE product SET stock = #{stock} WHERE id = 1")
            void write(int stock);

            @Insert(RECORD_SALE)
            void recordSale();

            @Insert(DUPLICATE)
            void insertDuplicate();
        }

        MyBatis() {
            super(App.MYBATIS);
        }

        private Statements statements() {
            return app().bean(Statements.class);
        }

        @Override
        public int read() {
            return statements().read();
        }

        @Override
        public void sell(int stockLeft) {
            statements().write(stockLeft);
            statements().recordSale();
        }

        @Override
        public void fail() {
            statements().insertDuplicate();
        }
    }
}
