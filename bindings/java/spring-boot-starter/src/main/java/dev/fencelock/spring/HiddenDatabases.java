package dev.fencelock.spring;

import dev.fencelock.Fence;
import dev.fencelock.UnsupportedException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentSkipListMap;
import javax.sql.DataSource;
import org.springframework.aop.scope.ScopedObject;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.util.StringUtils;

/**
 * Finds the beans that reach a database without a fenced connection. Any locked code may use such
 * a bean, so all fenced locks fail until the bean is listed in {@code fencelock.unfenced}.
 */
final class HiddenDatabases {
    private static final String NOT_A_BEAN = "uses a DataSource that isn't a fenced bean. Inject a DataSource bean";
    private static final String NO_SOURCE = "opens its own connections. Give it a DataSource bean";

    /** The types of beans that use a database. The first one that matches counts. */
    private enum Kind {
        SOURCE("javax.sql.DataSource", ""),
        TEMPLATE("org.springframework.jdbc.support.JdbcAccessor", "getDataSource"),
        NAMED_TEMPLATE(
                "org.springframework.jdbc.core.namedparam.NamedParameterJdbcOperations",
                "getJdbcOperations getDataSource"),
        CLIENT("org.springframework.jdbc.core.simple.JdbcClient", "namedParamOps getJdbcOperations getDataSource"),
        DAO("org.springframework.jdbc.core.support.JdbcDaoSupport", "getDataSource"),
        MANAGER("org.springframework.jdbc.datasource.DataSourceTransactionManager", "getDataSource"),
        TRANSACTION_TEMPLATE(
                "org.springframework.transaction.support.TransactionTemplate", "getTransactionManager getDataSource"),
        ADVICE(
                "org.springframework.transaction.interceptor.TransactionAspectSupport",
                "getTransactionManager getDataSource"),
        JPA("org.springframework.orm.jpa.EntityManagerFactoryInfo", "getDataSource"),
        HIBERNATE("org.springframework.orm.hibernate5.HibernateTransactionManager", "getDataSource"),
        HIBERNATE_7("org.springframework.orm.jpa.hibernate.HibernateTransactionManager", "getDataSource"),
        MYBATIS("org.apache.ibatis.session.SqlSessionFactory", "getConfiguration getEnvironment getDataSource"),
        MYBATIS_SESSION("org.apache.ibatis.session.SqlSession", "getConfiguration getEnvironment getDataSource"),
        JOOQ("org.jooq.DSLContext", "configuration connectionProvider dataSource"),
        JTA("org.springframework.transaction.jta.JtaTransactionManager", null),
        R2DBC("io.r2dbc.spi.ConnectionFactory", null),
        REACTIVE("org.springframework.transaction.ReactiveTransactionManager", null);

        /** Null if the application lacks the library. */
        final Class<?> type;

        /** The getters or fields that lead to the bean's data source; null if it can't have a fence. */
        final String[] path;

        Kind(String type, String path) {
            this.type = Libraries.find(type);
            this.path = path == null ? null : StringUtils.tokenizeToStringArray(path, " ");
        }

        static Kind of(Object bean) {
            for (Kind kind : values()) {
                if (Libraries.is(kind.type, bean)) {
                    return kind;
                }
            }
            return null;
        }
    }

    private final DatabaseBeans databases;

    /** The beans that haven't passed the check yet. An application without locks never runs it. */
    private final Map<String, Object> suspects = new ConcurrentSkipListMap<>();

    /** The problem of each MongoDB bean that has one. */
    private final Map<String, String> mongoProblems = new ConcurrentSkipListMap<>();

    private volatile boolean hasAllSingletons;

    HiddenDatabases(DatabaseBeans databases) {
        this.databases = databases;
    }

    /** Notes a new bean. Fails if work under a lock has created it, and mustn't use it. */
    void add(String name, Object bean) {
        note(name, bean);
        List<Fence> fences = Fence.ofThisThread();
        if (!fences.isEmpty() && (Kind.of(bean) != null || mongoProblems.containsKey(name))) {
            check(fences.get(0).lock().name());
        }
    }

    private void note(String name, Object bean) {
        String mongoProblem = bean instanceof ScopedObject ? null : MongoBeans.problemOf(bean);
        if (mongoProblem != null && !databases.isListed(name)) {
            mongoProblems.put(name, mongoProblem);
        }
        Kind kind = Kind.of(bean);
        if (kind == null || bean instanceof ScopedObject) {
            return;
        } else if (!databases.isListed(name)) {
            suspects.put(name, bean);
            return;
        }
        DataSource source = sourceOf(bean, kind);
        if (source != null) {
            databases.leaveUnfenced(source);
        }
    }

    /** Notes the beans that no post-processor has seen: registered ones, and those of a parent. */
    private void noteUnprocessedSingletons() {
        BeanFactory next = databases.beans();
        while (next instanceof ConfigurableListableBeanFactory) {
            ConfigurableListableBeanFactory factory = (ConfigurableListableBeanFactory) next;
            for (String name : factory.getSingletonNames()) {
                if (factory != databases.beans() || !factory.containsBeanDefinition(name)) {
                    // It's too late to replace the bean, but not the client inside a template.
                    MongoBeans.cover(factory.getSingleton(name), name, databases.isListed(name));
                    note(name, factory.getSingleton(name));
                }
            }
            next = factory.getParentBeanFactory();
        }
    }

    /** Fails if the application has a bean whose work a fence can't follow. */
    void check(String lock) {
        List<String> problems = problems();
        if (!problems.isEmpty()) {
            throw new UnsupportedException("lock \"" + lock + "\": " + String.join("; ", problems));
        }
    }

    /** Returns a text with the cures for each bean whose work a fence can't follow. */
    List<String> problems() {
        if (!hasAllSingletons) {
            noteUnprocessedSingletons();
            hasAllSingletons = true;
        }
        if (suspects.isEmpty() && mongoProblems.isEmpty()) {
            return Collections.emptyList();
        }
        List<String> problems = new ArrayList<>();
        for (Map.Entry<String, Object> bean : suspects.entrySet()) {
            String problem = problemOf(bean.getValue());
            if (problem == null) {
                suspects.remove(bean.getKey(), bean.getValue());
            } else {
                problems.add(describe(bean.getKey(), problem));
            }
        }
        mongoProblems.forEach((name, problem) -> problems.add(describe(name, problem)));
        return problems;
    }

    private static String describe(String bean, String problem) {
        return "the bean " + bean + " " + problem + ", or use @Locked(fence = false). If its work needs no"
                + " fence, list the bean in fencelock.unfenced";
    }

    private String problemOf(Object bean) {
        Kind kind = Kind.of(bean);
        if (kind == Kind.JTA) {
            return "uses JTA, whose commits bypass the fence. Use a transaction manager for JDBC or JPA";
        } else if (kind.path == null) {
            return "is reactive, so the fence can't follow its work. Use JDBC under a lock";
        }
        DataSource source = sourceOf(bean, kind);
        if (source == null) {
            return kind == Kind.JPA || kind == Kind.HIBERNATE || kind == Kind.HIBERNATE_7 ? NO_SOURCE : null;
        } else if (databases.isCovered(source)) {
            return null;
        }
        return kind != Kind.SOURCE
                ? NOT_A_BEAN
                : "has no proxy that raises the fence. Create it in a @Bean method whose return type is"
                        + " DataSource";
    }

    /** Follows the path of a bean's kind. Returns null if it leads to no data source. */
    private static DataSource sourceOf(Object bean, Kind kind) {
        Object value = kind.path == null ? null : Reflection.get(bean, kind.path);
        return value instanceof DataSource ? (DataSource) value : null;
    }
}
