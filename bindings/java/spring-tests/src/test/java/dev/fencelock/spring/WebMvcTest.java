package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;

import dev.fencelock.Fencelock;
import dev.fencelock.LockInfo.State;
import dev.fencelock.LockOptions;
import dev.fencelock.RustLock;
import jakarta.servlet.ServletRequestEvent;
import jakarta.servlet.ServletRequestListener;
import jakarta.servlet.http.HttpServletResponse;
import java.io.EOFException;
import java.io.IOException;
import java.io.OutputStream;
import java.net.HttpURLConnection;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URL;
import java.net.URLEncoder;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.aopalliance.intercept.MethodInterceptor;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.boot.test.system.OutputCaptureExtension;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RequestParam;
import org.springframework.web.bind.annotation.RestController;

/**
 * Checks the replies of a real Tomcat. Spring Boot 3.5 and 4 take a root cause that says "broken pipe" or
 * "connection reset by peer" for a client that has left, and reply with an empty 200.
 */
@ExtendWith(OutputCaptureExtension.class)
class WebMvcTest {
    /** Spring ignores case, and the lower case of the Kelvin sign is k. */
    private static final String[] PHRASES = {"Broken pipe", "CONNECTION RESET BY PEER", "bro\u212Aen pipe"};

    private final App app = new App()
            .with("(Tomcat)?ServletWebServer(Factory)?", "DispatcherServlet", "WebMvc")
            .set("spring.main.web-application-type=servlet", "server.address=127.0.0.1", "server.port=0")
            .beans(Controller.class, Requests.class);

    @RestController
    static class Controller {
        private final Fencelock client;

        Controller(Fencelock client) {
            this.client = client;
        }

        @GetMapping("/pay")
        @Locked(value = "#{#name}", timeout = "0s")
        public String pay(@RequestParam String name) {
            return "paid";
        }

        @GetMapping("/check")
        public void checkAfterRelease(@RequestParam String name) {
            RustLock held = client.acquire(name);
            held.close();
            held.check();
        }

        @GetMapping("/unlock")
        public void unlock(@RequestParam String name) {
            client.lock(name).unlock();
        }

        @GetMapping("/export")
        @Locked("export")
        public void export(HttpServletResponse response) throws IOException {
            OutputStream body = response.getOutputStream();
            while (true) {
                body.write(new byte[8192]);
            }
        }
    }

    /** Sells on a database whose connection ends at each prepared statement, as PostgreSQL's driver reports it. */
    @RestController
    static class Sales {
        @Autowired
        private JdbcTemplate jdbc;

        @Bean
        static DataSource source(@Value("${spring.datasource.url}") String url) {
            return new DriverManagerDataSource(url) {
                @Override
                public Connection getConnection() throws SQLException {
                    ProxyFactory connection = new ProxyFactory(Connection.class, (MethodInterceptor) call -> {
                        if (call.getMethod().getName().equals("prepareStatement")) {
                            throw new SQLException("An I/O error occurred", "08006", new EOFException());
                        }
                        return call.proceed();
                    });
                    connection.setTarget(super.getConnection());
                    return (Connection) connection.getProxy();
                }
            };
        }

        @GetMapping("/plain")
        @Transactional
        public void plain(@RequestParam String name) {
            jdbc.update("INSERT INTO sale VALUES (?)", 1);
        }

        @GetMapping("/fenced")
        @Locked(value = "#{#name}", fence = true)
        @Transactional
        public void fenced(@RequestParam String name) {}
    }

    /** Notices the end of a request, which comes after Tomcat has logged its error. */
    static class Requests implements ServletRequestListener {
        volatile boolean hasEnded;

        @Override
        public void requestDestroyed(ServletRequestEvent event) {
            hasEnded = true;
        }
    }

    @AfterEach
    void stop() {
        app.close();
    }

    private int port() {
        return app.context().getEnvironment().getRequiredProperty("local.server.port", Integer.class);
    }

    private int status(String path, String name) throws IOException {
        URL url = new URL("http", "127.0.0.1", port(), path + "?name=" + URLEncoder.encode(name, "UTF-8"));
        HttpURLConnection request = (HttpURLConnection) url.openConnection();
        try {
            return request.getResponseCode();
        } finally {
            request.disconnect();
        }
    }

    /** Resets each connection after its first byte, as a proxy does whose Redis has died. */
    private static void resetConnections(ServerSocket server) {
        while (!server.isClosed()) {
            try (Socket connection = server.accept()) {
                connection.setSoLinger(true, 0);
                connection.getInputStream().read();
            } catch (IOException closed) {
                // The client has given up, or the test has ended.
            }
        }
    }

    /** Is slow, because the reset has to arrive within the request timeout. */
    @Test
    @Tag("slow")
    void aBackendThatResetsItsConnectionsFailsTheRequest(CapturedOutput log) throws IOException {
        try (ServerSocket redis = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"))) {
            new Thread(() -> resetConnections(redis)).start();
            app.set("fencelock.url=redis://127.0.0.1:" + redis.getLocalPort()).start();
            assertThat(status("/pay", "order")).isEqualTo(500);
            assertThat(log.getAll()).contains("Connection-reset by peer");
        }
    }

    @Test
    void noNameOrMetadataTurnsAFailureIntoSuccess() throws IOException {
        app.set("logging.level.root=off").start();
        for (String phrase : PHRASES) {
            assertThat(status("/pay", phrase)).as("a free lock").isEqualTo(200);
            try (RustLock held = app.other().acquire(phrase)) {
                assertThat(status("/pay", phrase)).as("the name %s", phrase).isEqualTo(500);
            }
            LockOptions options = LockOptions.defaults().metadata(phrase);
            try (RustLock held = app.other().lock("order", options).acquire()) {
                assertThat(status("/pay", "order")).as("metadata %s", phrase).isEqualTo(500);
            }
            // These two errors don't come from the core.
            assertThat(status("/check", phrase)).as("checking %s", phrase).isEqualTo(500);
            assertThat(status("/unlock", phrase)).as("unlocking %s", phrase).isEqualTo(500);
        }
    }

    @Test
    @Tag("slow")
    void aFenceOnABrokenConnectionFailsTheRequestLikeAnyOtherStatement() throws IOException {
        try (Database database = new Database("h2")) {
            app.with(App.JDBC).set("spring.datasource.url=" + database.url, "logging.level.root=off");
            app.beans(Sales.class).start();
            assertThat(status("/plain", "order")).isEqualTo(500);
            assertThat(status("/fenced", "order")).isEqualTo(500);
        }
    }

    @Test
    void aClientThatLeavesALockedMethodLogsNoError(CapturedOutput log) throws IOException {
        app.start();
        try (Socket browser = new Socket("127.0.0.1", port())) {
            browser.getOutputStream()
                    .write("GET /export HTTP/1.1\r\nHost: shop\r\n\r\n".getBytes(StandardCharsets.US_ASCII));
            browser.getInputStream().read();
            assertThat(app.other().inspect("export").state()).isEqualTo(State.HELD);
        }
        Race.await("the end of the request", () -> app.bean(Requests.class).hasEnded);
        assertThat(log.getAll()).doesNotContain("ERROR");
        assertThat(app.other().inspect("export").state()).isEqualTo(State.FREE);
    }
}
