import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Properties;
import java.util.concurrent.atomic.AtomicLong;

/** Writes a slot's changes to a file as JSON without schemas. Arguments: port, user, slot, file, number of changes. */
public final class ToFile {
    public static void main(String[] args) throws IOException {
        var settings = new Properties();
        settings.put("name", "bench");
        settings.put("topic.prefix", "bench");
        settings.put("connector.class", "io.debezium.connector.postgresql.PostgresConnector");
        settings.put("offset.storage.file.filename", args[3] + ".offsets");
        settings.put("database.hostname", "127.0.0.1");
        settings.put("database.port", args[0]);
        settings.put("database.user", args[1]);
        settings.put("database.dbname", "postgres");
        settings.put("plugin.name", "pgoutput");
        settings.put("slot.name", args[2]);
        settings.put("publication.name", "bench");
        settings.put("snapshot.mode", "no_data");
        settings.put("converter.schemas.enable", "false");
        var out = Files.newBufferedWriter(Path.of(args[3]));
        var remaining = new AtomicLong(Long.parseLong(args[4]));
        DebeziumEngine.create(Json.class)
                .using(settings)
                .using((success, message, error) -> {
                    System.err.println(message + ": " + error);
                    Runtime.getRuntime().halt(1);
                })
                .notifying(change -> {
                    try {
                        out.write(change.value());
                        out.newLine();
                        if (remaining.decrementAndGet() == 0) {
                            out.close();
                            Runtime.getRuntime().halt(0);
                        }
                    } catch (IOException error) {
                        throw new UncheckedIOException(error);
                    }
                })
                .build()
                .run();
    }
}
