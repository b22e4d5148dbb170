package org.acme;

import dev.fencelock.Fencelock;
import java.util.Optional;
import javax.sql.DataSource;
import net.javacrumbs.shedlock.core.LockProvider;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.context.annotation.Bean;
import org.springframework.integration.support.locks.DefaultLockRegistry;
import org.springframework.integration.support.locks.LockRegistry;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

/** Stands for a library that states no order, and whose name sorts between fencelock's and Spring Boot's. */
@AutoConfiguration
public class SharedStarter {
    @Bean
    @ConditionalOnMissingBean
    LockProvider acmeLockProvider() {
        return configuration -> Optional.empty();
    }

    @Bean
    @ConditionalOnMissingBean
    LockRegistry acmeLockRegistry() {
        return new DefaultLockRegistry();
    }

    @Bean
    @ConditionalOnMissingBean
    Fencelock acmeFencelock() {
        return Fencelock.connect("memory:acme");
    }

    @Bean
    @ConditionalOnMissingBean
    DataSource acmeDataSource() {
        return new DriverManagerDataSource("jdbc:h2:mem:acme");
    }
}
