import java.sql.DriverManager;

/** Runs transactions without autocommit. Each reads twice, and the last one then writes. */
class Transactions {
    public static void main(String[] args) throws Exception {
        var url = "jdbc:postgresql://127.0.0.1:" + System.getenv("PGPORT") + "/" + System.getenv("PGDATABASE");
        try (var conn = DriverManager.getConnection(url, System.getenv("PGUSER"), System.getenv("PGPASSWORD"))) {
            conn.setAutoCommit(false);
            for (int i = 0; i < 100; i++) {
                for (int j = 0; j < 2; j++) {
                    try (var read = conn.prepareStatement("SELECT v FROM fixed WHERE v = ?")) {
                        read.setInt(1, 7);
                        if (!read.executeQuery().next()) {
                            throw new AssertionError("no row");
                        }
                    }
                }
                if (i == 99) {
                    conn.createStatement().execute("UPDATE written SET v = v + 1");
                }
                conn.commit();
            }
        }
    }
}
