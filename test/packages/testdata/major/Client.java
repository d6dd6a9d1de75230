import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import org.postgresql.PGConnection;

/** Does what client.py does, with JDBC. */
public class Client {
    public static void main(String[] args) throws Exception {
        try (Connection kept = DriverManager.getConnection(args[0])) {
            kept.createStatement().execute("SET app.mark = 'kept'");
            PreparedStatement insert = kept.prepareStatement("INSERT INTO log VALUES (?) RETURNING current_setting('app.mark')");
            insert.setString(1, "JDBC");
            System.out.println("ready");
            while (System.in.available() == 0) {
                try (ResultSet row = insert.executeQuery()) {
                    if (!row.next() || !row.getString(1).equals("kept")) {
                        throw new IllegalStateException("app.mark is " + row.getString(1));
                    }
                }
                try (Connection fresh = DriverManager.getConnection(args[0])) {
                    fresh.createStatement().execute("INSERT INTO log VALUES ('JDBC')");
                }
                Thread.sleep(500);
            }
            System.out.println("version " + kept.unwrap(PGConnection.class).getParameterStatus("server_version").split("\\D")[0]);
        }
    }
}
