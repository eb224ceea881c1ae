import java.net.InetSocketAddress;
import java.util.Map;
import org.apache.iceberg.rest.RESTCatalog;
import org.apache.iceberg.rest.RESTCatalogAdapter;
import org.apache.iceberg.rest.RESTCatalogServlet;
import org.eclipse.jetty.ee10.servlet.ServletContextHandler;
import org.eclipse.jetty.ee10.servlet.ServletHolder;
import org.eclipse.jetty.server.Server;

/**
 * Runs Apache Iceberg's REST fixture in front of another catalog: java Fixture.java PORT CATALOG_URI.
 *
 * <p>The fixture's own launcher, RESTCatalogServer, can only listen on all addresses.
 */
public class Fixture {
  public static void main(String[] args) throws Exception {
    var catalog = new RESTCatalog();
    catalog.initialize("queen", Map.of("uri", args[1], "io-impl", "org.apache.iceberg.aws.s3.S3FileIO"));

    var context = new ServletContextHandler();
    context.addServlet(new ServletHolder(new RESTCatalogServlet(new RESTCatalogAdapter(catalog))), "/*");
    var server = new Server(new InetSocketAddress("127.0.0.1", Integer.parseInt(args[0])));
    server.setHandler(context);
    server.start();
    System.out.println("the fixture is ready");
    server.join();
  }
}
