<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0"
         xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 http://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>

  <parent>
    <groupId>dev.fencelock</groupId>
    <artifactId>fencelock-parent</artifactId>
    <version>0.1.0</version>
  </parent>

  <artifactId>fencelock-kotlin</artifactId>
  <name>fencelock-kotlin</name>
  <description>A distributed lock, for Kotlin's coroutines.</description>

  <properties>
    <module.name>dev.fencelock.kotlin</module.name>
    <kotlin.version>2.5.0</kotlin.version>
    <!-- Spring Boot 4.2 chooses Kotlin 2.4 for its services, whose compiler and library must fit this jar. -->
    <kotlin.compiler.languageVersion>2.4</kotlin.compiler.languageVersion>
    <kotlin.compiler.apiVersion>2.4</kotlin.compiler.apiVersion>
    <!-- Otherwise the compiler's daemon keeps running after the build. -->
    <kotlin.compiler.daemon>false</kotlin.compiler.daemon>
    <!-- Keeps the native library out of the sources jar. -->
    <maven.source.excludeResources>true</maven.source.excludeResources>
  </properties>

  <dependencies>
    <dependency>
      <groupId>org.jetbrains.kotlin</groupId>
      <artifactId>kotlin-stdlib</artifactId>
      <version>${kotlin.version}</version>
    </dependency>
    <dependency>
      <groupId>org.jetbrains.kotlinx</groupId>
      <artifactId>kotlinx-coroutines-core</artifactId>
      <version>1.11.0</version>
    </dependency>
    <!-- uniffi's code calls the native library through JNA. -->
    <dependency>
      <groupId>net.java.dev.jna</groupId>
      <artifactId>jna</artifactId>
      <version>5.19.1</version>
    </dependency>
    <dependency>
      <groupId>org.junit.jupiter</groupId>
      <artifactId>junit-jupiter</artifactId>
      <version>${junit.version}</version>
      <scope>test</scope>
    </dependency>
    <!-- Reads the conformance cases. -->
    <dependency>
      <groupId>tools.jackson.core</groupId>
      <artifactId>jackson-databind</artifactId>
      <version>${jackson.version}</version>
      <scope>test</scope>
    </dependency>
  </dependencies>

  <build>
    <!-- Kotlin's standard folders, which Maven doesn't know. -->
    <sourceDirectory>src/main/kotlin</sourceDirectory>
    <testSourceDirectory>src/test/kotlin</testSourceDirectory>
    <plugins>
      <plugin>
        <groupId>org.jetbrains.kotlin</groupId>
        <artifactId>kotlin-maven-plugin</artifactId>
        <version>${kotlin.version}</version>
        <configuration>
          <jvmTarget>25</jvmTarget>
          <args>
            <!-- With a fixed compiler and a fixed API, a newer JDK brings no new warning. -->
            <arg>-Xjdk-release=25</arg>
            <arg>-Werror</arg>
          </args>
        </configuration>
        <executions>
          <execution>
            <id>compile</id>
            <phase>compile</phase>
            <goals>
              <goal>compile</goal>
            </goals>
            <configuration>
              <sourceDirs>
                <sourceDir>${project.basedir}/src/main/kotlin</sourceDir>
                <!-- `make uniffi` generates these sources from the library. -->
                <sourceDir>${project.build.directory}/generated-sources/uniffi</sourceDir>
              </sourceDirs>
            </configuration>
          </execution>
          <execution>
            <id>test-compile</id>
            <phase>test-compile</phase>
            <goals>
              <goal>test-compile</goal>
            </goals>
          </execution>
        </executions>
      </plugin>
    </plugins>
  </build>

  <profiles>
    <!-- One recipe uses the Java client from coroutines. With an ordinary dependency, `make uniffi`
         would build that jar and its native library too. -->
    <profile>
      <id>kotlin-tests</id>
      <dependencies>
        <dependency>
          <groupId>dev.fencelock</groupId>
          <artifactId>fencelock</artifactId>
          <version>${project.version}</version>
          <scope>system</scope>
          <systemPath>${project.basedir}/../fencelock/target/fencelock-${project.version}.jar</systemPath>
        </dependency>
      </dependencies>
    </profile>
  </profiles>
</project>
