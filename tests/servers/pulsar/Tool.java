import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.ByteArrayOutputStream;
import java.io.InputStreamReader;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.ArrayList;
import java.util.Date;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.DecoderFactory;
import org.apache.avro.io.EncoderFactory;
import org.apache.pulsar.broker.authentication.utils.AuthTokenUtils;
import org.apache.pulsar.client.api.CompressionType;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.HashingScheme;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.Reader;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.client.api.SubscriptionType;
import org.apache.pulsar.client.api.TypedMessageBuilder;
import org.apache.pulsar.client.api.schema.GenericRecord;
import org.apache.pulsar.client.api.transaction.Transaction;
import org.apache.pulsar.client.impl.MessageImpl;
import org.apache.pulsar.client.impl.PulsarClientImpl;
import org.apache.pulsar.common.schema.SchemaInfo;
import org.apache.pulsar.common.schema.SchemaType;

/** Apache's own client as the tests' producer and reader. Each connection has one line of JSON in each direction. */
class Tool {
  private final ObjectMapper json = new ObjectMapper();
  private final HttpClient http =
      HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).followRedirects(HttpClient.Redirect.NORMAL).build();
  private final Map<String, Transaction> transactions = new ConcurrentHashMap<>();
  private final Map<Boolean, PulsarClient> clients = new HashMap<>();
  private final Map<String, List<Consumer<byte[]>>> sharers = new ConcurrentHashMap<>();
  private final String url;
  private final String adminUrl;

  Tool(String url, String adminUrl) {
    this.url = url;
    this.adminUrl = adminUrl;
  }

  void serve(int port) throws Exception {
    try (ServerSocket server = new ServerSocket(port, 100, InetAddress.getLoopbackAddress())) {
      while (true) {
        Socket socket = server.accept();
        new Thread(() -> respond(socket)).start();
      }
    }
  }

  private void respond(Socket socket) {
    try (socket) {
      String line = new BufferedReader(new InputStreamReader(socket.getInputStream(), UTF_8)).readLine();
      if (line != null) {
        socket.getOutputStream().write(json.writeValueAsBytes(attempt(json.readTree(line))));
      }
    } catch (Exception error) {
      error.printStackTrace();
    }
  }

  private Map<String, Object> attempt(JsonNode request) {
    try {
      return Map.of("result", run(request));
    } catch (Exception error) {
      return Map.of("error", error.toString());
    }
  }

  private synchronized PulsarClient client(boolean hasTransactions) throws Exception {
    if (!clients.containsKey(hasTransactions)) {
      clients.put(hasTransactions, PulsarClient.builder().serviceUrl(url).enableTransaction(hasTransactions).build());
    }
    return clients.get(hasTransactions);
  }

  private Object run(JsonNode request) throws Exception {
    Transaction transaction = transactions.get(request.path("transaction").asText());
    switch (request.get("command").asText()) {
      case "admin":
        return admin(request);
      case "produce":
        return produce(request, transaction);
      case "read":
        Schema<?> schema = request.has("decode") ? Schema.AUTO_CONSUME() : Schema.BYTES;
        return read(request.get("topic").asText(), schema, request.path("only_count").asBoolean());
      case "share":
        return share(request.get("topic").asText(), request.get("consumers").asInt());
      case "shared_keys":
        return sharedKeys(request.get("topic").asText(), request.get("count").asInt());
      case "begin":
        transaction = client(true).newTransaction().withTransactionTimeout(request.get("seconds").asLong(), SECONDS).build().get();
        transactions.put(transaction.getTxnID().toString(), transaction);
        return transaction.getTxnID().toString();
      case "commit":
        // Bypasses the client's memory of the transaction, which a restarted job would lack.
        ((PulsarClientImpl) client(true)).getTcClient().commit(transaction.getTxnID());
        return true;
      case "abort":
        transaction.abort().get();
        return true;
      case "drop_next_end":
        return DroppingHandler.ARMED.add(request.get("topic").asText());
      case "dropped_ends":
        return DroppingHandler.DROPPED;
      case "token":
        Date expiry = new Date(System.currentTimeMillis() + 1000 * request.get("seconds").asLong());
        byte[] secret = request.get("secret").binaryValue();
        return AuthTokenUtils.createToken(AuthTokenUtils.decodeSecretKey(secret), request.get("role").asText(), Optional.of(expiry));
      default:
        throw new IllegalArgumentException("unknown command");
    }
  }

  private List<Object> admin(JsonNode request) throws Exception {
    HttpRequest call =
        HttpRequest.newBuilder(URI.create(adminUrl + "/admin/" + request.get("path").asText()).normalize())
            .header("Content-Type", "application/json")
            .method(request.get("method").asText(), HttpRequest.BodyPublishers.ofString(request.get("body").asText()))
            .build();
    HttpResponse<String> response = http.send(call, HttpResponse.BodyHandlers.ofString());
    return List.of(response.statusCode(), response.body());
  }

  private Object produce(JsonNode request, Transaction transaction) throws Exception {
    int batch = request.path("batch").asInt(1);
    try (Producer<byte[]> producer =
        client(transaction != null)
            .newProducer(schemaOf(request.path("schema")))
            .topic(request.get("topic").asText())
            .sendTimeout(0, SECONDS)
            .blockIfQueueFull(true)
            .enableBatching(batch > 1)
            .batchingMaxMessages(batch)
            .batchingMaxPublishDelay(10, SECONDS)
            .enableChunking(request.has("chunk_bytes"))
            .chunkMaxMessageSize(request.path("chunk_bytes").asInt(-1))
            .hashingScheme(HashingScheme.valueOf(request.path("hashing").asText("JavaStringHash")))
            .compressionType(CompressionType.valueOf(request.path("compression").asText("NONE")))
            .compressionMinMsgBodySize(0)
            .create()) {
      List<CompletableFuture<MessageId>> receipts = new ArrayList<>();
      for (JsonNode message : request.get("messages")) {
        TypedMessageBuilder<byte[]> builder = transaction == null ? producer.newMessage() : producer.newMessage(transaction);
        builder.value(message.hasNonNull("value") ? encode(message.get("value").asText(), request.path("schema")) : null);
        if (message.hasNonNull("key")) {
          builder.key(message.get("key").asText());
        }
        if (message.path("event_time").asLong() > 0) {
          builder.eventTime(message.get("event_time").asLong());
        }
        if (message.has("deliver_at")) {
          builder.deliverAt(message.get("deliver_at").asLong());
        }
        message.path("properties").properties().forEach(entry -> builder.property(entry.getKey(), entry.getValue().asText()));
        receipts.add(builder.sendAsync());
      }
      CompletableFuture<Void> all = CompletableFuture.allOf(receipts.toArray(CompletableFuture[]::new));
      // A transaction's messages join a batch only once its coordinator knows the topic, which may be after a flush.
      do {
        producer.flush();
        Thread.sleep(5);
      } while (!all.isDone());
      all.get();
      return receipts.size();
    }
  }

  private static Schema<byte[]> schemaOf(JsonNode schema) {
    if (schema.isMissingNode()) {
      return Schema.BYTES;
    }
    byte[] definition = schema.path("definition").toString().getBytes(UTF_8);
    SchemaInfo info = SchemaInfo.builder().name("").type(SchemaType.valueOf(schema.get("type").asText())).schema(definition).build();
    return Schema.AUTO_PRODUCE_BYTES(Schema.getSchema(info));
  }

  /** The text of an Avro value is in Avro's JSON encoding. */
  private static byte[] encode(String text, JsonNode schema) throws Exception {
    if (!schema.path("type").asText().equals("AVRO")) {
      return text.getBytes(UTF_8);
    }
    var parsed = new org.apache.avro.Schema.Parser().parse(schema.get("definition").toString());
    Object value = new GenericDatumReader<>(parsed).read(null, DecoderFactory.get().jsonDecoder(parsed, text));
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    new GenericDatumWriter<>(parsed).write(value, EncoderFactory.get().directBinaryEncoder(bytes, null));
    return bytes.toByteArray();
  }

  /** Opens the consumers of a Key_Shared subscription. */
  private Object share(String topic, int count) throws Exception {
    List<Consumer<byte[]>> consumers = new ArrayList<>();
    while (consumers.size() < count) {
      consumers.add(client(false).newConsumer().topic(topic).subscriptionName("keys").subscriptionType(SubscriptionType.Key_Shared).subscribe());
    }
    sharers.put(topic, consumers);
    return true;
  }

  /** Receives this many messages with those consumers, and returns the key and the consumer of each. */
  private Object sharedKeys(String topic, int count) throws Exception {
    List<Consumer<byte[]>> consumers = sharers.remove(topic);
    List<Object> received = new ArrayList<>();
    for (int turn = 0; received.size() < count; turn = (turn + 1) % consumers.size()) {
      for (Message<byte[]> message : consumers.get(turn).batchReceive()) {
        received.add(List.of(message.getKey(), turn));
      }
    }
    consumers.forEach(Consumer::closeAsync);
    return received;
  }

  /** The committed messages, one partition after another. */
  private Object read(String topic, Schema<?> schema, boolean onlyCounts) throws Exception {
    List<Map<String, Object>> messages = new ArrayList<>();
    List<String> partitions = client(false).getPartitionsForTopic(topic, false).get();
    long count = 0;
    for (String partition : partitions) {
      try (Reader<?> reader = client(false).newReader(schema).topic(partition).startMessageId(MessageId.earliest).create()) {
        for (; reader.hasMessageAvailable(); count++) {
          Message<?> message = reader.readNext(30, SECONDS);
          if (!onlyCounts) {
            messages.add(describe(message, partitions.indexOf(partition)));
          }
        }
      }
    }
    return onlyCounts ? count : messages;
  }

  private static Map<String, Object> describe(Message<?> message, int partition) {
    Map<String, Object> fields = new HashMap<>();
    fields.put("partition", partition);
    fields.put("key", message.getKey());
    Object value = message.getValue() instanceof GenericRecord record ? record.getNativeObject() : message.getValue();
    fields.put("value", value instanceof byte[] bytes ? new String(bytes, UTF_8) : java.util.Objects.toString(value, null));
    fields.put("deliver_at", ((MessageImpl<?>) message).getDeliverAtTime());
    fields.put("properties", message.getProperties());
    fields.put("event_time", message.getEventTime());
    return fields;
  }
}
