package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;

import dev.fencelock.Fencelock;
import java.util.List;
import javax.sql.DataSource;
import net.javacrumbs.shedlock.core.LockProvider;
import org.acme.SharedStarter;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.aop.config.AopConfigUtils;
import org.springframework.aop.framework.autoproxy.AbstractAutoProxyCreator;
import org.springframework.aop.framework.autoproxy.InfrastructureAdvisorAutoProxyCreator;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.AutoConfigureOrder;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.annotation.Bean;
import org.springframework.core.Ordered;
import org.springframework.integration.support.locks.DefaultLockRegistry;
import org.springframework.integration.support.locks.LockRegistry;

/** Tests the starter's place among the auto-configurations, which Spring Boot itself sorts. */
class OtherStartersTest {
    @ImportAutoConfiguration(SharedStarter.class)
    static class WithLibrary {}

    @ImportAutoConfiguration(Extension.class)
    static class WithExtension {}

    /** Follows the starter's Javadoc. Without its order, this class would pull the starter ahead of the library. */
    @AutoConfiguration(after = FencelockAutoConfiguration.class)
    @AutoConfigureOrder(Ordered.LOWEST_PRECEDENCE)
    @ConditionalOnBean(Locks.class)
    static class Extension {}

    /** Backs off if it finds a proxy creator, as Shiro's check of annotations does. */
    @AutoConfiguration(after = FencelockAutoConfiguration.class)
    @ConditionalOnMissingBean(AbstractAutoProxyCreator.class)
    static class Security {}

    @ImportAutoConfiguration(Security.class)
    static class WithSecurity {}

    @SuppressWarnings("serial")
    static class OwnCreator extends InfrastructureAdvisorAutoProxyCreator {}

    static class WithOwnCreator {
        @Bean
        static BeanFactoryPostProcessor replaceCreator() {
            return beans -> beans.getBeanDefinition(AopConfigUtils.AUTO_PROXY_CREATOR_BEAN_NAME)
                    .setBeanClassName(OwnCreator.class.getName());
        }
    }

    static class Job {
        @Locked("job")
        public List<String> run() {
            return App.held();
        }
    }

    @ParameterizedTest
    @ValueSource(classes = {LockProvider.class, LockRegistry.class, Fencelock.class, DataSource.class})
    void aLibraryKeepsItsBean(Class<?> type) {
        try (App app = new App().with(App.JDBC).beans(WithLibrary.class).start()) {
            assertThat(app.context().getBeanNamesForType(type)).containsExactly("acme" + type.getSimpleName());
        }
    }

    @Test
    void anExtensionSeesTheStartersBeansAndLeavesThoseOfALibrary() {
        try (App app = new App().beans(WithLibrary.class, WithExtension.class).start()) {
            assertThat(app.context().getBeanNamesForType(Extension.class)).hasSize(1);
            assertThat(app.context().getBeanNamesForType(LockProvider.class)).containsExactly("acmeLockProvider");
        }
    }

    /** Kinesis's binder defines its shard locks in a child context, whose conditions see all beans of the parent. */
    @Test
    void aChildContextKeepsItsLockRegistry() {
        try (App app = new App().start()) {
            new ApplicationContextRunner()
                    .withParent(app.context())
                    .withUserConfiguration(WithLibrary.class)
                    .run(child ->
                            assertThat(child.getBean(LockRegistry.class)).isInstanceOf(DefaultLockRegistry.class));
        }
    }

    @Test
    void aLaterConditionSeesNoProxyCreator() {
        // Spring Boot would register its own creator, because the tests have AspectJ.
        App prepared = new App().set("spring.aop.auto=false");
        try (App app = prepared.beans(WithSecurity.class, Job.class).start()) {
            assertThat(app.context().getBeanNamesForType(Security.class)).hasSize(1);
            assertThat(app.bean(Job.class).run()).containsExactly("job");
        }
    }

    @Test
    void anApplicationKeepsItsOwnProxyCreator() {
        try (App app = new App().beans(WithOwnCreator.class, Job.class).start()) {
            assertThat(app.bean(AbstractAutoProxyCreator.class)).isInstanceOf(OwnCreator.class);
            assertThat(app.bean(Job.class).run()).containsExactly("job");
        }
    }
}
