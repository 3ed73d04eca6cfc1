import java.sql.*;

/** Calls functions and procedures in each syntax that pgjdbc offers. Prints one line for each call: its rows, or its SQLSTATE. */
public class Calls {
    interface Call {
        String run(Connection connection, int key) throws SQLException;
    }

    static String rows(ResultSet rows) throws SQLException {
        StringBuilder text = new StringBuilder();
        while (rows.next()) {
            text.append(rows.getString(1)).append(' ');
        }
        return text.toString();
    }

    static Call plain(String sql) {
        return (connection, key) -> rows(connection.createStatement().executeQuery(sql.replace("?", "" + key)));
    }

    static Call prepared(String sql) {
        return (connection, key) -> {
            PreparedStatement statement = connection.prepareStatement(sql);
            statement.setInt(1, key);
            return rows(statement.executeQuery());
        };
    }

    /** Each letter is a parameter: `k` for the key, `i` for another input, and `o` for an output. */
    static Call callable(String sql, String parameters) {
        return (connection, key) -> {
            CallableStatement statement = connection.prepareCall(sql);
            for (int index = 0; index < parameters.length(); index++) {
                switch (parameters.charAt(index)) {
                    case 'k' -> statement.setInt(index + 1, key);
                    case 'i' -> statement.setInt(index + 1, 100);
                    default -> statement.registerOutParameter(index + 1, Types.BIGINT);
                }
            }
            boolean hasRows = statement.execute();
            int output = parameters.indexOf('o');
            return output >= 0 ? "" + statement.getLong(output + 1) : hasRows ? rows(statement.getResultSet()) : "";
        };
    }

    public static void main(String[] urls) throws SQLException {
        Object[][] calls = {
            {"literal", plain("SELECT sent(?)")},
            {"escape", plain("SELECT {fn sent(?)}")},
            {"select", prepared("SELECT sent(?)")},
            {"select from", prepared("SELECT * FROM bodies(?)")},
            {"named argument", prepared("SELECT sent(who => ?)")},
            {"result", callable("{? = call sent(?)}", "ok")},
            {"result of two", callable("{? = call sent_plus(?, ?)}", "oki")},
            {"result, key second", callable("{? = call plus_sent(?, ?)}", "oik")},
            {"result, literal key", callable("{? = call sent_plus(3, ?)}", "ok")},
            {"rows", callable("{call bodies(?)}", "k")},
            {"output last", callable("{call out_last(?, ?)}", "ko")},
            {"output first", callable("{call out_first(?, ?)}", "ok")},
            {"write", callable("{? = call post(?)}", "ok")},
            {"procedure", callable("CALL touch(?)", "k")},
            {"escaped procedure", callable("{call touch(?)}", "k")},
            {"procedure with output", callable("CALL counted(?, ?)", "ok")},
            {"afterwards", prepared("SELECT count(*) FROM messages WHERE owner = ?")},
        };
        for (int number = 0; number < urls.length; number++) {
            try (Connection connection = DriverManager.getConnection(urls[number])) {
                for (Object[] call : calls) {
                    for (int key = 1; key <= 7; key++) {  // the driver prepares a statement at its fifth use
                        String result;
                        try {
                            result = ((Call) call[1]).run(connection, key);
                        } catch (SQLException error) {
                            result = "error " + error.getSQLState();
                        }
                        System.out.println(number + " " + call[0] + " " + key + ": " + result);
                    }
                }
            }
        }
    }
}
