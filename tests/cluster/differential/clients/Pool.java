import java.io.FileInputStream;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/** For each line "COUNT URL", posts COUNT requests concurrently, and prints their results on one line. */
public class Pool {
    public static void main(String[] arguments) throws Exception {
        var client = HttpClient.newBuilder().sslContext(trusting(System.getenv("SSL_CERT_FILE"))).build();
        for (var input = new Scanner(System.in); input.hasNext(); ) {
            int count = input.nextInt();
            var url = URI.create(input.next());
            var pending = Stream.generate(() -> post(client, url)).limit(count).toList();
            var results = pending.stream().map(CompletableFuture::join).toList();
            System.out.println(String.join("|", results).replaceAll("\\s+", " "));
        }
    }

    static CompletableFuture<String> post(HttpClient client, URI url) {
        // Without TLS, HTTP_2 is HTTP/1.1 with "Upgrade: h2c", which is what Java sends by default.
        var version = url.getScheme().equals("http") ? HttpClient.Version.HTTP_2 : HttpClient.Version.HTTP_1_1;
        var request = HttpRequest.newBuilder(url).version(version).POST(HttpRequest.BodyPublishers.ofString("order"));
        return client.sendAsync(request.build(), HttpResponse.BodyHandlers.ofString())
                .thenApply(response -> response.statusCode() + " " + response.body())
                .exceptionally(Throwable::toString);
    }

    static SSLContext trusting(String path) throws Exception {
        var store = KeyStore.getInstance("JKS");
        store.load(null);
        try (var file = new FileInputStream(path)) {
            store.setCertificateEntry("server", CertificateFactory.getInstance("X.509").generateCertificate(file));
        }
        var trust = TrustManagerFactory.getInstance("PKIX");
        trust.init(store);
        var context = SSLContext.getInstance("TLS");
        context.init(null, trust.getTrustManagers(), null);
        return context;
    }
}
