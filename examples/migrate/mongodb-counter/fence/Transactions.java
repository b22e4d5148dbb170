import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.data.mongodb.MongoDatabaseFactory;
import org.springframework.data.mongodb.MongoTransactionManager;

/**
 * Defines a transaction manager, which the fence needs and Spring Boot doesn't create for MongoDB. Then
 * make {@code buy} transactional, and add {@code fence = true} to its lock.
 *
 * <p>This manager also serves your other transactional methods, so if you use SQL too, define both
 * managers and name one in each {@code @Transactional}.
 *
 * <p>A standalone server has no transactions. Make it a replica set of one member: start mongod with
 * {@code --replSet rs0}, and run {@code rs.initiate()}.
 */
@Configuration
public class Transactions {
    @Bean
    MongoTransactionManager transactionManager(MongoDatabaseFactory factory) {
        return new MongoTransactionManager(factory);
    }
}
