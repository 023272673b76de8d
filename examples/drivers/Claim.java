import java.sql.DriverManager;
import java.sql.SQLException;

/** Claims one job. Usage: java Claim [--lock] */
public class Claim {
    public static void main(String[] args) throws SQLException {
        var select = "SELECT id FROM job WHERE state = 'ready' ORDER BY id LIMIT 1"
                + (args.length > 0 ? " FOR UPDATE SKIP LOCKED" : "");
        try (var connection = DriverManager.getConnection(System.getenv("JDBC_DATABASE_URL"))) {
            connection.setAutoCommit(false);
            var ready = connection.prepareStatement(select).executeQuery();
            if (ready.next()) {
                var update = connection.prepareStatement(
                        "UPDATE job SET state = 'running', runs = runs + 1 WHERE id = ?");
                update.setInt(1, ready.getInt("id"));
                update.executeUpdate();
            }
            connection.commit();
        }
    }
}
