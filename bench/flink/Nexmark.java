import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.function.IntFunction;
import java.util.stream.IntStream;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.connector.datagen.source.DataGeneratorSource;
import org.apache.flink.connector.datagen.source.GeneratorFunction;
import org.apache.flink.table.connector.ChangelogMode;
import org.apache.flink.table.connector.source.DynamicTableSource;
import org.apache.flink.table.connector.source.ScanTableSource;
import org.apache.flink.table.connector.source.SourceProvider;
import org.apache.flink.table.data.GenericRowData;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.data.StringData;
import org.apache.flink.table.data.TimestampData;
import org.apache.flink.table.factories.DynamicTableSourceFactory;
import org.apache.flink.table.types.DataType;

/**
 * Weir's connector `nexmark` for Flink, with the options `table`, `events` and `rate`. It makes only the declared
 * columns, by the rules in testdata/nexmark/README.md.
 */
public final class Nexmark implements DynamicTableSourceFactory {
    private enum Table {
        PERSON(0, 1), AUCTION(1, 3), BID(4, 46);

        /** Its place in each block of 50 events. */
        final int offset, rows;

        Table(int offset, int rows) {
            this.offset = offset;
            this.rows = rows;
        }
    }

    private enum Column {
        ID, NAME, EMAILADDRESS, CREDITCARD, CITY, STATE, DATETIME, EXTRA, ITEMNAME, DESCRIPTION, INITIALBID,
        RESERVE, EXPIRES, SELLER, CATEGORY, AUCTION, BIDDER, PRICE, CHANNEL, URL
    }

    private static final String[] FIRST = "Peter Paul Luke John Saul Vicky Kate Julie Sarah Deiter Walter".split(" ");
    private static final String[] LAST = "Shultz Abrams Spencer White Bartels Walton Smith Jones Noris".split(" ");
    private static final StringData[]
            NAMES = strings(99, i -> FIRST[i / 9] + " " + LAST[i % 9]),
            EMAILS = strings(99, i -> (FIRST[i / 9] + "@" + LAST[i % 9] + ".example").toLowerCase(Locale.ROOT)),
            STATES = strings(6, i -> "AZ CA ID OR WA WY".split(" ")[i]),
            CITIES = strings(10, i ->
                    "Phoenix,Los Angeles,San Francisco,Boise,Portland,Bend,Redmond,Seattle,Kent,Cheyenne"
                            .split(",")[i]),
            CHANNELS = strings(10_004, i -> i < 4 ? "Google Facebook Baidu Apple".split(" ")[i] : "channel-" + (i - 4)),
            URLS = strings(10_004, i -> "https://www.nexmark.com/"
                    + (i < 4 ? "hot" + i + "/item.htm?query=1" : "abc/def/ghi/item.htm?query=1&channel_id=" + (i - 4)));
    private static final long[] PRICES =
            IntStream.range(0, 1026).mapToLong(i -> Math.round(100 * Math.pow(10, 6.0 * i / 1024))).toArray();
    private static final byte[] POOL = new byte[(1 << 20) + 1024];

    static {
        long state = 0x1234567;
        for (int i = 0; i < POOL.length; i++) {
            state = mix(state + i);
            POOL[i] = (byte) ('a' + (state >>> 1) % 26);
        }
    }

    @Override
    public String factoryIdentifier() {
        return "nexmark";
    }

    @Override
    public Set<ConfigOption<?>> requiredOptions() {
        return Set.of();
    }

    @Override
    public Set<ConfigOption<?>> optionalOptions() {
        return Set.of();
    }

    @Override
    public DynamicTableSource createDynamicTableSource(Context context) {
        Map<String, String> options = context.getCatalogTable().getOptions();
        String table = options.getOrDefault("table", context.getObjectIdentifier().getObjectName());
        Column[] columns = DataType.getFieldNames(context.getPhysicalRowDataType()).stream()
                .map(name -> Column.valueOf(name.replace("_", "").toUpperCase(Locale.ROOT))).toArray(Column[]::new);
        long blocks = Long.parseLong(options.get("events")) / 50;
        int subtasks = Integer.parseInt(context.getConfiguration().toMap().get("parallelism.default"));
        if (blocks % subtasks != 0) {
            throw new IllegalArgumentException("'events' must be a multiple of 50 times the parallelism");
        }
        long rate = Long.parseLong(options.getOrDefault("rate", "100000"));
        Rows rows = new Rows(Table.valueOf(table.toUpperCase(Locale.ROOT)), columns, blocks, subtasks, rate);
        return new Source(rows, context.getPhysicalRowDataType());
    }

    private record Source(Rows rows, DataType type) implements ScanTableSource {
        @Override
        public ChangelogMode getChangelogMode() {
            return ChangelogMode.insertOnly();
        }

        @Override
        public ScanRuntimeProvider getScanRuntimeProvider(ScanContext context) {
            TypeInformation<RowData> information = context.createTypeInformation(type);
            return SourceProvider.of(new DataGeneratorSource<>(rows, rows.blocks * rows.table.rows, information));
        }

        @Override
        public DynamicTableSource copy() {
            return this;
        }

        @Override
        public String asSummaryString() {
            return "nexmark";
        }
    }

    private record Rows(Table table, Column[] columns, long blocks, int subtasks, long rate)
            implements GeneratorFunction<Long, RowData> {
        @Override
        public RowData map(Long index) {
            // Flink gives each subtask a range of indexes. They take the blocks in turn, so that their times agree.
            long block = index / table.rows, share = blocks / subtasks;
            long epoch = block % share * subtasks + block / share, n = epoch * 50 + table.offset + index % table.rows;
            long r0 = random(n, 0), r1 = random(n, 1), r2 = random(n, 2), time = 1_700_000_000_000L + n * 1000 / rate;
            GenericRowData row = new GenericRowData(columns.length);
            for (int i = 0; i < columns.length; i++) {
                row.setField(i, switch (columns[i]) {
                    case ID -> 1000 + (table == Table.PERSON ? epoch : epoch * 3 + n % 50 - 1);
                    case NAME -> NAMES[(int) bounded(r0, 99)];
                    case EMAILADDRESS -> EMAILS[(int) bounded(r0, 99)];
                    case CREDITCARD -> text(r0, 19);
                    case CITY -> CITIES[(int) bounded(r1, 10)];
                    case STATE -> STATES[(int) bounded(r1 << 16, 6)];
                    case DATETIME -> TimestampData.fromEpochMillis(time);
                    case EXTRA -> switch (table) {
                        case PERSON -> text(r1, 100 + (r0 & 31));
                        case AUCTION -> text(r1, 340 + (r1 >>> 58));
                        case BID -> text(r1 >>> 8, 54 + (r1 >>> 4 & 27));
                    };
                    case ITEMNAME -> text(r2, 2 + (r2 & 15));
                    case DESCRIPTION -> text(r2 >>> 20, 20 + (r2 & 63));
                    case INITIALBID -> price(r0);
                    case RESERVE -> price(r0) + price(r2);
                    case EXPIRES ->
                            TimestampData.fromEpochMillis(time + 1 + bounded(r2, Math.max(1, 2 * (1_666_000 / rate))));
                    case SELLER -> 1000 + ((r1 & 3) != 0 ? epoch / 100 * 100 : recent(epoch, r1));
                    case CATEGORY -> 10 + bounded(r0, 5);
                    case AUCTION -> 1000 + auction(epoch * 3 + 2, r0);
                    case BIDDER -> 1000 + ((r1 & 3) != 0 ? epoch / 100 * 100 + 1 : recent(epoch, r1));
                    case PRICE -> price(r0 >>> 1);
                    case CHANNEL -> CHANNELS[channel(r0, r1)];
                    case URL -> URLS[channel(r0, r1)];
                });
            }
            return row;
        }
    }

    private static StringData[] strings(int count, IntFunction<String> text) {
        StringData[] strings = new StringData[count];
        Arrays.setAll(strings, i -> StringData.fromBytes(text.apply(i).getBytes(StandardCharsets.UTF_8)));
        return strings;
    }

    private static long mix(long z) {
        z = (z ^ z >>> 30) * 0xBF58476D1CE4E5B9L;
        z = (z ^ z >>> 27) * 0x94D049BB133111EBL;
        return z ^ z >>> 31;
    }

    private static long random(long n, int k) {
        return mix(n * 0x9E3779B97F4A7C15L + (k + 1) * 0xD1B54A32D192ED03L);
    }

    private static long bounded(long x, long bound) {
        return (x >>> 32) * bound >>> 32;
    }

    private static long price(long x) {
        int i = (int) (x >>> 20 & 1023);
        return PRICES[i] + ((PRICES[i + 1] - PRICES[i]) * (x & 0xFFFFF) >>> 20);
    }

    private static long recent(long last, long x) {
        long active = Math.min(last + 1, 1000);
        return last + 1 - active + bounded(x, active + 10);
    }

    private static long auction(long last, long x) {
        long lowest = Math.max(last - 100, 0);
        return (x & 1) != 0 ? last / 100 * 100 : lowest + bounded(x, last - lowest + 11);
    }

    private static int channel(long r0, long r1) {
        return (int) ((r0 & 0x80000000L) != 0 ? r1 >>> 2 & 3 : 4 + bounded(r1 << 24, 10_000));
    }

    private static StringData text(long x, long length) {
        return StringData.fromBytes(POOL, (int) (x & 0xFFFFF), (int) length);
    }
}
