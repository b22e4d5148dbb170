<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0"
         xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 http://maven.apache.org/xsd/maven-4.0.0.xsd"
         child.project.url.inherit.append.path="false">
  <modelVersion>4.0.0</modelVersion>

  <groupId>dev.fencelock</groupId>
  <artifactId>fencelock-parent</artifactId>
  <version>0.1.0</version>
  <packaging>pom</packaging>
  <name>fencelock-parent</name>
  <description>The build settings that fencelock's jars share.</description>
  <licenses>
    <license>
      <name>Apache-2.0</name>
      <url>https://www.apache.org/licenses/LICENSE-2.0.txt</url>
    </license>
  </licenses>

  <modules>
    <module>fencelock</module>
    <module>spring-boot-starter</module>
  </modules>

  <properties>
    <maven.compiler.release>25</maven.compiler.release>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
    <!-- Makes builds reproducible. -->
    <project.build.outputTimestamp>2026-01-01T00:00:00Z</project.build.outputTimestamp>
    <!-- The profile lint turns javadoc's checks on. -->
    <doclint>none</doclint>
    <!-- `make test` collects the reports of all modules in one folder. -->
    <test.reports>${project.build.directory}/surefire-reports</test.reports>
    <!-- The profile all-tests adds the tests with @Tag("slow"). -->
    <excludedGroups>slow</excludedGroups>
    <jackson.version>3.3.1</jackson.version>
    <junit.version>6.1.3</junit.version>
    <mariadb.version>4.0.0</mariadb.version>
    <postgresql.version>42.7.15</postgresql.version>
  </properties>

  <build>
    <resources>
      <resource>
        <directory>src/main/resources</directory>
      </resource>
      <!-- `make uniffi` puts the native library for Kotlin here. -->
      <resource>
        <directory>${project.build.directory}/jna</directory>
      </resource>
      <resource>
        <directory>${project.basedir}/../../..</directory>
        <includes>
          <include>LICENSE</include>
        </includes>
        <targetPath>META-INF</targetPath>
      </resource>
    </resources>
    <pluginManagement>
      <plugins>
        <plugin>
          <artifactId>maven-resources-plugin</artifactId>
          <version>3.5.0</version>
        </plugin>
        <plugin>
          <artifactId>maven-compiler-plugin</artifactId>
          <version>3.16.0</version>
          <configuration>
            <showWarnings>true</showWarnings>
            <compilerArgs>
              <!-- The warning "try" would reject a block that holds a lock without using its variable. -->
              <arg>-Xlint:all,-try,-processing</arg>
            </compilerArgs>
          </configuration>
          <executions>
            <execution>
              <id>default-testCompile</id>
              <configuration>
                <failOnWarning>true</failOnWarning>
              </configuration>
            </execution>
          </executions>
        </plugin>
        <plugin>
          <artifactId>maven-surefire-plugin</artifactId>
          <version>3.7.0</version>
          <configuration>
            <!-- Without the first option, Java warns about native libraries. The others make short programs faster. -->
            <argLine>--enable-native-access=ALL-UNNAMED -XX:TieredStopAtLevel=1 -XX:+UseSerialGC</argLine>
            <trimStackTrace>false</trimStackTrace>
            <!-- A test that hangs has its own timeout. This one ends tests that ignore interrupts.
                 It covers all tests of a module, so it must leave room for a busy machine. -->
            <forkedProcessTimeoutInSeconds>3600</forkedProcessTimeoutInSeconds>
            <reportsDirectory>${test.reports}</reportsDirectory>
            <statelessTestsetReporter
                implementation="org.apache.maven.plugin.surefire.extensions.junit5.JUnit5Xml30StatelessReporter">
              <!-- Reports each conformance case under its own name. -->
              <usePhrasedTestCaseMethodName>true</usePhrasedTestCaseMethodName>
            </statelessTestsetReporter>
            <!-- A test that connects without a URL must find none. -->
            <excludedEnvironmentVariables>FENCELOCK_URL</excludedEnvironmentVariables>
          </configuration>
        </plugin>
        <plugin>
          <artifactId>maven-jar-plugin</artifactId>
          <version>3.5.1</version>
          <configuration>
            <archive>
              <manifestEntries>
                <Automatic-Module-Name>${module.name}</Automatic-Module-Name>
              </manifestEntries>
            </archive>
          </configuration>
        </plugin>
        <plugin>
          <artifactId>maven-antrun-plugin</artifactId>
          <version>3.2.0</version>
        </plugin>
        <plugin>
          <artifactId>maven-install-plugin</artifactId>
          <version>3.2.0</version>
        </plugin>
        <plugin>
          <artifactId>maven-deploy-plugin</artifactId>
          <version>3.2.0</version>
          <configuration>
            <skip>true</skip>
          </configuration>
        </plugin>
        <plugin>
          <artifactId>maven-source-plugin</artifactId>
          <version>3.5.0</version>
        </plugin>
        <plugin>
          <artifactId>maven-javadoc-plugin</artifactId>
          <version>3.12.0</version>
          <configuration>
            <quiet>true</quiet>
          </configuration>
        </plugin>
      </plugins>
    </pluginManagement>
    <plugins>
      <plugin>
        <artifactId>maven-enforcer-plugin</artifactId>
        <version>3.8.0</version>
        <executions>
          <execution>
            <id>require-tools</id>
            <goals>
              <goal>enforce</goal>
            </goals>
            <configuration>
              <rules>
                <requireJavaVersion>
                  <version>[25,)</version>
                  <message>fencelock needs JDK 25 or later, but Maven runs on ${java.version}. Set JAVA_HOME to a newer JDK</message>
                </requireJavaVersion>
                <requireMavenVersion>
                  <version>[3.10,)</version>
                  <message>fencelock needs Maven 3.10 or later, but this is ${maven.version}. Upgrade Maven</message>
                </requireMavenVersion>
              </rules>
            </configuration>
          </execution>
        </executions>
      </plugin>
      <!-- The deploy plugin is skipped, and this gives the reason. -->
      <plugin>
        <artifactId>maven-antrun-plugin</artifactId>
        <executions>
          <execution>
            <id>reject-deploy</id>
            <phase>deploy</phase>
            <goals>
              <goal>run</goal>
            </goals>
            <configuration>
              <target>
                <fail message="Maven's own jars only run on this platform. Publish those of `make dist`; see CONTRIBUTING.md"/>
              </target>
            </configuration>
          </execution>
        </executions>
      </plugin>
      <!-- `mvn -N spotless:apply` formats all Java files of the repository. -->
      <plugin>
        <groupId>com.diffplug.spotless</groupId>
        <artifactId>spotless-maven-plugin</artifactId>
        <version>3.12.0</version>
        <inherited>false</inherited>
        <configuration>
          <!-- The patterns can't leave this folder, and some Java files belong to no module. -->
          <baseDir>${project.basedir}/../..</baseDir>
          <lineEndings>UNIX</lineEndings>
          <java>
            <includes>
              <include>bindings/java/**/*.java</include>
              <include>examples/**/*.java</include>
              <include>tests/**/*.java</include>
            </includes>
            <excludes>
              <exclude>**/target/**</exclude>
              <exclude>**/node_modules/**</exclude>
            </excludes>
            <palantirJavaFormat>
              <version>2.103.0</version>
            </palantirJavaFormat>
          </java>
        </configuration>
      </plugin>
    </plugins>
  </build>

  <profiles>
    <!-- A build that skips the tests, such as `make java`, doesn't download this module's libraries. -->
    <profile>
      <id>spring-tests</id>
      <activation>
        <property>
          <name>!skipTests</name>
        </property>
      </activation>
      <modules>
        <module>spring-tests</module>
      </modules>
    </profile>
    <!-- Only `make lint` rejects warnings in the product, because a user's newer JDK may find more.
         It has its own folder, so that Maven can't reuse the output of another build. -->
    <profile>
      <id>lint</id>
      <properties>
        <doclint>all</doclint>
        <maven.compiler.failOnWarning>true</maven.compiler.failOnWarning>
        <maven.javadoc.failOnWarnings>true</maven.javadoc.failOnWarnings>
      </properties>
      <build>
        <directory>target/lint</directory>
      </build>
    </profile>
    <!-- Needs the sources that `make uniffi` generates. -->
    <profile>
      <id>kotlin</id>
      <modules>
        <module>kotlin</module>
      </modules>
    </profile>
    <!-- Builds the examples with the jars of this build, which need not be installed. -->
    <profile>
      <id>examples</id>
      <modules>
        <module>../../examples/java</module>
        <module>../../examples/spring</module>
      </modules>
    </profile>
    <profile>
      <id>all-tests</id>
      <activation>
        <property>
          <name>env.FENCELOCK_TEST_TIER</name>
          <value>all</value>
        </property>
      </activation>
      <properties>
        <excludedGroups/>
      </properties>
    </profile>
  </profiles>
</project>
