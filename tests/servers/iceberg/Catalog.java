import static java.nio.charset.StandardCharsets.UTF_8;
import static java.nio.file.Files.createDirectories;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.io.Reader;
import java.io.UncheckedIOException;
import java.io.Writer;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.Map;
import org.apache.iceberg.Files;
import org.apache.iceberg.io.FileIO;
import org.apache.iceberg.io.InputFile;
import org.apache.iceberg.io.OutputFile;
import org.apache.iceberg.jdbc.JdbcCatalog;
import org.apache.iceberg.rest.RESTCatalogAdapter;
import org.apache.iceberg.rest.RESTCatalogServlet;
import org.eclipse.jetty.ee10.servlet.ServletContextHandler;
import org.eclipse.jetty.http.UriCompliance;
import org.eclipse.jetty.server.HttpConnectionFactory;
import org.eclipse.jetty.server.Server;

/**
 * Serves Apache's REST catalog on free loopback ports.
 *
 * <p>{@code Catalog DIRECTORY} serves one catalog until standard input closes, and prints its port.
 *
 * <p>{@code Catalog --shared} prints a control port. A connection to it sends a directory in one line and receives the port of a
 * new, empty catalog, which stops when the connection closes.
 */
public final class Catalog {
  public static void main(String[] args) throws Exception {
    if (!args[0].equals("--shared")) {
      serve(args[0], new InputStreamReader(System.in, UTF_8), System.out);
      System.exit(0);
    }
    var control = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
    System.out.println(control.getLocalPort());
    while (true) {
      var owner = control.accept();
      new Thread(() -> serveConnection(owner)).start();
    }
  }

  private static void serveConnection(Socket owner) {
    try (owner) {
      var input = new BufferedReader(new InputStreamReader(owner.getInputStream(), UTF_8));
      var directory = input.readLine();
      // A connection without a line only checks that this process is alive.
      if (directory != null) {
        serve(directory, input, new PrintStream(owner.getOutputStream(), true, UTF_8));
      }
    } catch (Exception error) {
      error.printStackTrace();
    }
  }

  /** Prints the port to {@code output}, and serves until {@code input} ends. */
  private static void serve(String directory, Reader input, PrintStream output) throws Exception {
    var tables = new JdbcCatalog(properties -> new LocalFiles(), null, true);
    tables.initialize("test", Map.of(
        "uri", "jdbc:sqlite::memory:", "clients", "1", "jdbc.schema-version", "V1", "jdbc.strict-mode", "true",
        "warehouse", "file://" + directory + "/warehouse"));
    var context = new ServletContextHandler();
    context.addServlet(new RESTCatalogServlet(new RESTCatalogAdapter(tables)), "/*");
    var server = new Server(new InetSocketAddress("127.0.0.1", 0));
    // Jetty otherwise rejects %1F, which separates the levels of a namespace.
    server.getConnectors()[0].getConnectionFactory(HttpConnectionFactory.class).getHttpConfiguration()
        .setUriCompliance(UriCompliance.LEGACY.with("iceberg", UriCompliance.Violation.SUSPICIOUS_PATH_CHARACTERS));
    server.setHandler(context);
    try (tables) {
      server.start();
      output.println(server.getURI().getPort());
      input.transferTo(Writer.nullWriter());
    } finally {
      server.stop();
    }
  }

  /** Avoids a dependency on Hadoop. */
  private static final class LocalFiles implements FileIO {
    @Override
    public InputFile newInputFile(String location) {
      return Files.localInput(path(location));
    }

    @Override
    public OutputFile newOutputFile(String location) {
      var file = path(location);
      // Iceberg's own call of mkdirs fails when two requests create the same table at once.
      try {
        createDirectories(file.toPath().getParent());
      } catch (IOException error) {
        throw new UncheckedIOException(error);
      }
      return Files.localOutput(file);
    }

    @Override
    public void deleteFile(String location) {
      path(location).delete();
    }

    @Override
    public Map<String, String> properties() {
      return Map.of();
    }

    private static java.io.File path(String location) {
      return new java.io.File(location.replaceFirst("^file:", ""));
    }
  }
}
