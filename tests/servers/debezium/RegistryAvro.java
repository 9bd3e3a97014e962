import com.fasterxml.jackson.databind.ObjectMapper;
import io.apicurio.registry.utils.converter.avro.AvroData;
import java.io.ByteArrayOutputStream;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.HashMap;
import java.util.Map;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.EncoderFactory;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.data.SchemaAndValue;
import org.apache.kafka.connect.errors.DataException;
import org.apache.kafka.connect.storage.Converter;

/** Stands in for Confluent's AvroConverter, which is not on Maven Central. Apicurio maps the types in the same way. */
public final class RegistryAvro implements Converter {
    private record Version(AvroData mapping, org.apache.avro.Schema schema, int id) {}

    private static final ObjectMapper JSON = new ObjectMapper();
    private final HttpClient http = HttpClient.newBuilder().proxy(HttpClient.Builder.NO_PROXY).build();
    private final Map<Schema, Version> versions = new HashMap<>();
    private String registry;

    @Override
    public void configure(Map<String, ?> settings, boolean isKey) {
        registry = settings.get("registry").toString();
    }

    @Override
    public byte[] fromConnectData(String topic, Schema schema, Object value) {
        if (value == null) {
            return null;
        }
        try {
            if (!versions.containsKey(schema)) {
                versions.put(schema, register(topic, schema));
            }
            Version version = versions.get(schema);
            ByteArrayOutputStream message = new ByteArrayOutputStream();
            message.write(ByteBuffer.allocate(5).putInt(1, version.id()).array());
            Object datum = version.mapping().fromConnectData(schema, value);
            new GenericDatumWriter<>(version.schema()).write(datum, EncoderFactory.get().directBinaryEncoder(message, null));
            return message.toByteArray();
        } catch (Exception error) {
            throw new DataException(error);
        }
    }

    private Version register(String topic, Schema connect) throws Exception {
        AvroData mapping = new AvroData(100);
        org.apache.avro.Schema schema = mapping.fromConnectSchema(connect);
        HttpRequest request = HttpRequest.newBuilder(URI.create(registry + "/subjects/" + topic + "-value/versions"))
            .header("Content-Type", "application/vnd.schemaregistry.v1+json")
            .POST(HttpRequest.BodyPublishers.ofString(JSON.writeValueAsString(Map.of("schema", schema.toString()))))
            .build();
        String response = http.send(request, HttpResponse.BodyHandlers.ofString()).body();
        Files.writeString(Path.of("schemas"), schema + "\n", StandardOpenOption.CREATE, StandardOpenOption.APPEND);
        return new Version(mapping, schema, JSON.readTree(response).required("id").intValue());
    }

    @Override
    public SchemaAndValue toConnectData(String topic, byte[] value) {
        throw new DataException("this converter only writes");
    }
}
