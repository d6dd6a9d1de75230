// Runs the requests of pools_test.go with JDBC and HikariCP.
import com.zaxxer.hikari.HikariDataSource;
import java.io.*;
import java.sql.*;

class Main {
    static String request(HikariDataSource pool, int id, String style) {
        String step = "acquire";
        try (Connection conn = pool.getConnection()) {
            step = "set";
            if (style.contains("set")) {
                try (Statement set = conn.createStatement()) {
                    set.execute("SET app.request = " + id);
                }
            }
            step = "write";
            conn.setAutoCommit(!style.contains("transaction"));
            try (PreparedStatement insert = conn.prepareStatement("INSERT INTO requests (id) VALUES (?)")) {
                insert.setInt(1, id);
                insert.executeUpdate();
            }
            if (!conn.getAutoCommit()) {
                conn.commit(); // After an error, the pool rolls back.
            }
        } catch (SQLException e) {
            return step + " " + (e.getSQLState() == null ? "-" : e.getSQLState()) + " " + (e + " " + e.getCause()).replace('\n', ' ');
        }
        return "done";
    }

    public static void main(String[] args) throws Exception {
        // SNIPPET
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = lines.readLine()) != null; ) {
            String[] words = line.split(" ", 2);
            new Thread(() -> System.out.println(words[0] + " " + request(pool, Integer.parseInt(words[0]), words[1]))).start();
        }
    }
}
