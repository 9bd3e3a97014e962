<?xml version="1.0" encoding="UTF-8"?>
<!-- The jars of the Apache Pulsar broker and client. The script `fetch` downloads them and compares them with jars.sha256. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>ratified</groupId>
  <artifactId>pulsar-for-tests</artifactId>
  <version>1</version>
  <!-- Without Pulsar's own dependency versions, the broker fails to start in OpenTelemetry. -->
  <dependencyManagement>
    <dependencies>
      <dependency>
        <groupId>org.apache.pulsar</groupId><artifactId>pulsar</artifactId><version>4.2.4</version>
        <type>pom</type><scope>import</scope>
      </dependency>
    </dependencies>
  </dependencyManagement>
  <dependencies>
    <dependency><groupId>org.apache.pulsar</groupId><artifactId>pulsar-broker</artifactId><version>4.2.4</version></dependency>
  </dependencies>
</project>
