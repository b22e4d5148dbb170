package dev.fencelock.spring;

import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.SpringBootVersion;
import org.springframework.context.ApplicationContextInitializer;
import org.springframework.context.ConfigurableApplicationContext;

/**
 * Fails the startup if Spring Boot is too old, or if {@link Locked} would have no effect because a context
 * lacks the auto-configuration. Every {@code SpringApplication} runs this class, even in a test slice.
 */
final class StarterGuard implements ApplicationContextInitializer<ConfigurableApplicationContext> {
    @Override
    public void initialize(ConfigurableApplicationContext context) {
        String version = SpringBootVersion.getVersion();
        if (version.matches("(2|3\\.[0-4])\\..*")) {
            throw new IllegalStateException("fencelock's starter needs Spring Boot 3.5 or later, and this is " + version
                    + ". Upgrade Spring Boot, or use the library dev.fencelock:fencelock without the starter");
        }
        // Conditions read properties before any bean exists.
        VariableSources.add(context.getEnvironment());
        context.addBeanFactoryPostProcessor(StarterGuard::checkNewBeans);
    }

    /** Checks the beans as Spring creates them, which leaves out the mocks of a test. */
    private static void checkNewBeans(ConfigurableListableBeanFactory beans) {
        if (beans.getBeanNamesForType(FencelockAutoConfiguration.class, false, false).length > 0) {
            return;
        }
        beans.addBeanPostProcessor(new BeanPostProcessor() {
            @Override
            public Object postProcessBeforeInitialization(Object bean, String name) {
                rejectIfLocked(name, bean.getClass());
                return bean;
            }
        });
    }

    private static void rejectIfLocked(String name, Class<?> type) {
        if (!LockedPointcut.methodsOf(type).isEmpty()) {
            throw new IllegalStateException(
                    "The bean \"" + name + "\" has @Locked, but its application context lacks fencelock's"
                            + " auto-configuration, so it would take no lock. Add"
                            + " @ImportAutoConfiguration(FencelockAutoConfiguration.class) to that context."
                            + " In a test, also set fencelock.url=memory:");
        }
    }
}
