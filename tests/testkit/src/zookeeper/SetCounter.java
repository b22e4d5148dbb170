import java.io.File;
import org.apache.zookeeper.server.ZKDatabase;
import org.apache.zookeeper.server.persistence.FileTxnSnapLog;

/** Sets a node's child counter in the data of a stopped server. Arguments: FOLDER NODE COUNT. */
class SetCounter {
    public static void main(String[] args) throws Exception {
        File folder = new File(args[0]);
        FileTxnSnapLog files = new FileTxnSnapLog(folder, folder);
        ZKDatabase database = new ZKDatabase(files);
        long last = database.loadDataBase();
        database.getDataTree().setCversionPzxid(args[1], Integer.parseInt(args[2]), last);
        files.save(database.getDataTree(), database.getSessionWithTimeOuts(), true);
        database.close();
    }
}
