  - {uid: newest, kind: last_by_key, input: rows, key: [j]}
  # Its rows come and go.
  - {uid: large, kind: filter, input: newest, predicate: v >= 50}

  - {uid: appends, kind: jdbc_sink, input: rows, url: "${postgres}", table: "${run}-appends",
     user: postgres, password: "${env:PG_PASSWORD}"}
  - {uid: upserts, kind: jdbc_sink, input: large, url: "${postgres}", table: "${run}-upserts", key: [j],
     user: postgres, password: "${env:PG_PASSWORD}"}

  # The emulator takes any keys.
  - {uid: items, kind: dynamodb_sink, input: large, table: "${run}-once", region: local, tombstones: false,
     endpoint: "${dynamodb}", access_key_id: test, secret_key: "${env:PG_PASSWORD}"}
  - {uid: batches, kind: dynamodb_sink, input: large, table: "${run}-again", region: local, key: [j],
     endpoint: "${dynamodb}", access_key_id: test, secret_key: "${env:PG_PASSWORD}", delivery: at_least_once}

  - {uid: delta_appends, kind: delta_sink, input: rows, table_path: "${out}/appends"}
  - {uid: delta_upserts, kind: delta_sink, input: large, table_path: "${out}/upserts", upsert_key: [j]}

  - {uid: iceberg_appends, kind: iceberg_sink, input: rows, uri: "${catalog}", database: resume, table: "${run}"}
  - {uid: iceberg_upserts, kind: iceberg_sink, input: large, uri: "${catalog}", database: resume,
     table: "${run}-upserts", primary_key: [j]}
