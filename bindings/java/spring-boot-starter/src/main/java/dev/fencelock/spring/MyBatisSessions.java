package dev.fencelock.spring;

import java.sql.SQLException;
import java.util.List;
import org.apache.ibatis.cache.CacheKey;
import org.apache.ibatis.exceptions.PersistenceException;
import org.apache.ibatis.executor.CachingExecutor;
import org.apache.ibatis.executor.Executor;
import org.apache.ibatis.mapping.BoundSql;
import org.apache.ibatis.mapping.MappedStatement;
import org.apache.ibatis.plugin.Interceptor;
import org.apache.ibatis.plugin.Invocation;
import org.apache.ibatis.session.Configuration;
import org.apache.ibatis.session.ExecutorType;
import org.apache.ibatis.session.ResultHandler;
import org.apache.ibatis.session.RowBounds;
import org.apache.ibatis.session.SqlSession;
import org.apache.ibatis.session.SqlSessionFactory;
import org.mybatis.spring.SqlSessionHolder;
import org.springframework.dao.support.DataAccessUtils;
import org.springframework.dao.support.PersistenceExceptionTranslator;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Keeps the caches of MyBatis and MyBatis-Plus from answering under a lock. */
final class MyBatisSessions implements Interceptor {
    private static final Interceptor PLUGIN = new MyBatisSessions();

    private MyBatisSessions() {}

    /** Adds the plugin if the bean opens sessions. It must be first, to get the executor itself. */
    @SuppressWarnings("unchecked")
    static void install(Object bean) {
        Configuration configuration = null;
        if (bean instanceof SqlSessionFactory) {
            configuration = ((SqlSessionFactory) bean).getConfiguration();
        } else if (bean instanceof SqlSession) {
            configuration = ((SqlSession) bean).getConfiguration();
        }
        if (configuration != null && !configuration.getInterceptors().contains(PLUGIN)) {
            Object chain = Reflection.field(configuration, "interceptorChain");
            ((List<Interceptor>) Reflection.field(chain, "interceptors")).add(0, PLUGIN);
        }
    }

    /** Sends the batches of the thread's sessions, and empties their own caches. */
    static void flush() {
        for (Object resource : TransactionSynchronizationManager.getResourceMap().values()) {
            if (resource instanceof SqlSessionHolder) {
                SqlSessionHolder holder = (SqlSessionHolder) resource;
                try {
                    // The executor REUSE would close its statements, and so end an open cursor early.
                    if (holder.getExecutorType() == ExecutorType.BATCH) {
                        holder.getSqlSession().flushStatements();
                    }
                } catch (PersistenceException error) {
                    PersistenceExceptionTranslator translator = holder.getPersistenceExceptionTranslator();
                    throw translator == null
                            ? error
                            : DataAccessUtils.translateIfNecessary(error, translator);
                }
                holder.getSqlSession().clearCache();
            }
        }
    }

    /** Replaces the executor, because nested selects don't pass through plugins. */
    @Override
    public Object plugin(Object target) {
        return target instanceof CachingExecutor
                ? new BypassingExecutor((Executor) Reflection.field(target, "delegate"))
                : target;
    }

    @Override
    public Object intercept(Invocation invocation) throws Throwable {
        return invocation.proceed();
    }

    private static final class BypassingExecutor extends CachingExecutor {
        private final Executor uncached;

        BypassingExecutor(Executor uncached) {
            super(uncached);
            this.uncached = uncached;
        }

        @Override
        @SuppressWarnings("rawtypes")
        public <E> List<E> query(
                MappedStatement statement,
                Object parameter,
                RowBounds bounds,
                ResultHandler handler,
                CacheKey key,
                BoundSql sql)
                throws SQLException {
            // A statement that flushes the cache must still do so, and never gets an answer from it.
            boolean readsCache = statement.getCache() != null && !statement.isFlushCacheRequired();
            return readsCache && OrmScope.isUnderLock()
                    ? uncached.query(statement, parameter, bounds, handler, key, sql)
                    : super.query(statement, parameter, bounds, handler, key, sql);
        }
    }
}
