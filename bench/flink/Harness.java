import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.management.ManagementFactory;
import java.lang.management.MemoryPoolMXBean;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.management.ObjectName;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.GlobalConfiguration;
import org.apache.flink.runtime.entrypoint.StandaloneSessionClusterEntrypoint;
import org.apache.flink.runtime.taskexecutor.TaskManagerRunner;
import org.apache.flink.table.api.TableEnvironment;

/**
 * The two processes of a Flink cluster: `Harness jobmanager|taskmanager CONFIG_DIRECTORY`. Each answers a line
 * of its input with a number, and ends with its input or at the first error.
 */
public final class Harness {
    private static final Pattern SET = Pattern.compile("(?i)SET\\s+'([^']*)'\\s*=\\s*'([^']*)'");

    private interface Service {
        long answer(String request) throws Exception;
    }

    public static void main(String[] arguments) {
        try {
            Service service = arguments[0].equals("jobmanager") ? jobManager(arguments[1]) : taskManager(arguments[1]);
            BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
            for (String request; (request = input.readLine()) != null; ) {
                System.out.println("answer " + service.answer(request));
            }
            Runtime.getRuntime().halt(0);
        } catch (Throwable error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }

    /** Runs the script at a path, and answers with the milliseconds of its last job, without planning. */
    private static Service jobManager(String directory) throws Exception {
        Configuration configuration = GlobalConfiguration.loadConfiguration(directory);
        new StandaloneSessionClusterEntrypoint(configuration.clone()).startCluster();
        return path -> {
            TableEnvironment tables = TableEnvironment.create(configuration.clone());
            long milliseconds = 0;
            for (String text : Files.readString(Path.of(path)).replaceAll("(?m)^\\s*--.*$", "").split("(?m);\\s*$")) {
                Matcher set = SET.matcher(text.strip());
                if (set.matches()) {
                    tables.getConfig().set(set.group(1), set.group(2));
                } else if (!text.isBlank()) {
                    var job = tables.executeSql(text).getJobClient();
                    if (job.isPresent()) {
                        milliseconds = job.get().getJobExecutionResult().get().getNetRuntime();
                    }
                }
            }
            return milliseconds;
        };
    }

    /**
     * Answers with the bytes of the old generation that the job since the request `reset` has not needed. These
     * include what earlier jobs have left beyond the least that was ever seen.
     */
    private static Service taskManager(String directory) {
        String[] arguments = {"--configDir", directory};
        new Thread(() -> TaskManagerRunner.runTaskManagerProcessSecurely(arguments)).start();
        MemoryPoolMXBean old = ManagementFactory.getMemoryPoolMXBeans().stream()
                .filter(pool -> pool.getName().equals("PS Old Gen")).findAny().orElseThrow();
        return new Service() {
            long least = Long.MAX_VALUE, left;

            @Override
            public long answer(String request) throws Exception {
                if (request.equals("reset")) {
                    System.gc();
                    ObjectName commands = new ObjectName("com.sun.management:type=DiagnosticCommand");
                    ManagementFactory.getPlatformMBeanServer().invoke(commands, "systemTrimNativeHeap", null, null);
                    old.resetPeakUsage();
                    least = Math.min(least, old.getUsage().getUsed());
                    left = old.getUsage().getUsed() - least;
                }
                return old.getUsage().getCommitted() - old.getPeakUsage().getUsed() + left;
            }
        };
    }
}
