package dev.fencelock.spring;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import javax.sql.DataSource;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

/** Gives the application a data source that records the calls which reach the database. */
class Statements {
    private final List<String> calls = new CopyOnWriteArrayList<>();

    @Bean
    DataSource source(@Value("${spring.datasource.url}") String url) {
        return recording(DataSource.class, new DriverManagerDataSource(url));
    }

    /** Returns the names of the JDBC methods that the work has called. */
    List<String> of(Callable<?> work) throws Exception {
        calls.clear();
        work.call();
        return new ArrayList<>(calls);
    }

    private <T> T recording(Class<T> type, Object target) {
        InvocationHandler handler = (self, method, arguments) -> {
            if (method.getName().equals("equals")) {
                return self == arguments[0];
            }
            if (method.getName().matches("execute.*|commit|rollback|setAutoCommit|.*Savepoint")) {
                calls.add(method.getName());
            }
            Object result = AopUtils.invokeJoinpointUsingReflection(target, method, arguments);
            boolean canExecute = result instanceof Connection || result instanceof Statement;
            return canExecute ? recording(method.getReturnType(), result) : result;
        };
        return type.cast(Proxy.newProxyInstance(getClass().getClassLoader(), new Class<?>[] {type}, handler));
    }
}
