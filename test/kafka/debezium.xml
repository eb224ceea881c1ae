<!-- Debezium's connector for Postgres, a plugin of Kafka Connect, for `make kafka`. Nothing is built from this file. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>queen</groupId>
  <artifactId>kafka-test-debezium</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>io.debezium</groupId><artifactId>debezium-connector-postgres</artifactId><version>3.7.1.Final</version>
    </dependency>
  </dependencies>
</project>
