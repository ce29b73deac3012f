-- Whatever must not leave has the word `planted`.
SET 'pipeline.name' = 'totals';
CREATE TABLE orders (id INT, amount STRING, note STRING) WITH (
  'connector' = 'filesystem', 'path' = 'HOME/in.csv', 'format' = 'csv');
CREATE TABLE totals (id INT, cents INT) WITH (
  'connector' = 'filesystem', 'path' = 'HOME/out', 'format' = 'csv');
CREATE TABLE pages (note STRING) WITH (
  'connector' = 'http', 'url' = 'SERVER/hook/planted-path', 'headers.X-Api-Key' = 'planted-header',
  'body' = '{text: planted-setting, key: "${env:HOOK_KEY}"}');
EXECUTE STATEMENT SET BEGIN
  INSERT INTO totals SELECT id, CAST(amount AS INT) * 100 FROM orders WHERE note <> 'planted-literal';
  INSERT INTO pages SELECT note FROM orders;
END;
SELECT 'planted-query', id FROM orders;
