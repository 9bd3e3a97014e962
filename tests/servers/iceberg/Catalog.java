import java.net.InetSocketAddress;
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

/** Serves Apache's REST catalog from a directory on a free loopback port, until standard input closes. Prints the port. */
public final class Catalog {
  public static void main(String[] args) throws Exception {
    var tables = new JdbcCatalog(properties -> new LocalFiles(), null, true);
    tables.initialize("test", Map.of(
        "uri", "jdbc:sqlite::memory:", "clients", "1", "jdbc.schema-version", "V1", "jdbc.strict-mode", "true",
        "warehouse", "file://" + args[0] + "/warehouse"));
    var context = new ServletContextHandler();
    context.addServlet(new RESTCatalogServlet(new RESTCatalogAdapter(tables)), "/*");
    var server = new Server(new InetSocketAddress("127.0.0.1", 0));
    // Jetty otherwise rejects %1F, which separates the levels of a namespace.
    server.getConnectors()[0].getConnectionFactory(HttpConnectionFactory.class).getHttpConfiguration()
        .setUriCompliance(UriCompliance.LEGACY.with("iceberg", UriCompliance.Violation.SUSPICIOUS_PATH_CHARACTERS));
    server.setHandler(context);
    server.start();
    System.out.println(server.getURI().getPort());
    System.in.readAllBytes();
    System.exit(0);
  }

  /** Avoids a dependency on Hadoop. */
  private static final class LocalFiles implements FileIO {
    @Override
    public InputFile newInputFile(String location) {
      return Files.localInput(path(location));
    }

    @Override
    public OutputFile newOutputFile(String location) {
      return Files.localOutput(path(location));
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
