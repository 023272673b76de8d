import java.math.BigDecimal;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Types;
import java.time.OffsetDateTime;
import java.util.UUID;

/** Buys a product, as shop.py does. Usage: java Shop stock|budget [--fix] */
public class Shop {
    static Connection connection;

    static PreparedStatement prepare(String sql, Object... args) throws SQLException {
        var statement = connection.prepareStatement(sql);
        for (int i = 0; i < args.length; i++) {
            // The server infers the type of a string, which may be an enum or JSON.
            if (args[i] instanceof String) statement.setObject(i + 1, args[i], Types.OTHER);
            else statement.setObject(i + 1, args[i]);
        }
        return statement;
    }

    static ResultSet row(String sql, Object... args) throws SQLException {
        var rows = prepare(sql, args).executeQuery();
        rows.next();
        return rows;
    }

    static void purchase(BigDecimal amount) throws SQLException {
        var sql = "INSERT INTO purchase (token, amount, state, details, created_at) "
                + "VALUES (?, ?, ?, ?, ?) RETURNING id";
        var key = row(sql, UUID.randomUUID(), amount, "paid", "{\"items\": [1]}", OffsetDateTime.now());
        prepare("INSERT INTO receipt (purchase_id) VALUES (?)", key.getInt(1)).executeUpdate();
    }

    public static void main(String[] args) throws SQLException {
        var fix = args.length > 1;
        var select = "SELECT price, stock FROM product WHERE id = ?";
        connection = DriverManager.getConnection(System.getenv("JDBC_DATABASE_URL"));
        if (args[0].equals("stock")) {
            var product = row(select, 1);
            var take = "UPDATE product SET stock = stock - 1 WHERE id = ? AND stock > ?";
            if (product.getInt("stock") > 0 && prepare(take, 1, fix ? 0 : -99).executeUpdate() > 0) {
                purchase(product.getBigDecimal("price"));
            }
        } else {
            connection.setAutoCommit(false);
            var price = row(fix ? select.concat(" FOR UPDATE") : select, 1).getBigDecimal("price");
            var spent = row("SELECT coalesce(sum(amount), 0) FROM purchase").getBigDecimal(1);
            if (spent.add(price).compareTo(BigDecimal.valueOf(30)) <= 0) purchase(price);
            connection.commit();
        }
        connection.close();
    }
}
