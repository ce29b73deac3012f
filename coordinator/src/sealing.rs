//! Seals the secrets that a graph carries as it enters the cluster (`docs/internals/design/security.md`).
//! Nothing behind that door has them in the clear, and no sealed one gets in from outside.

mod webhooks;

use prost::Message;
use weir_connector_spec::written_secret::{self, CARRIED, COPIED, CURE, NEEDS_SEALING, SEALED, replaced};
use weir_core::error::report;
use weir_core::{Problem, Value};
use weir_graph::call::FUNCTION;
use weir_graph::call::aggregate::FUNCTIONS;
use weir_graph::limits::GRAPH_BYTES_MAX;
use weir_graph::python_process::{KEY_VERSIONS, PYTHON_PROCESS};
use weir_proto::{convert, v1};

use crate::error::CoordinatorError;
use crate::meta::MetaLog;
use crate::named_book::Registrar;

const POLICY: &str = "WEIR_SCRIPT_SECRETS";
/// Each key has an entry of its own, so that two first submissions cannot replace each other's.
const KEY_PREFIX: &str = "sealing-key.";
/// The setting of a stage in Python that has its pickled functions, with all values that they refer to.
const PAYLOAD: &str = "payload";
/// The setting of a function in Python that has its modules. Those of a program's tables hold pickles.
const MODULES: &str = "code";
const MODULES_HASH: &str = "sha256";
const HAS_SECRETS: &str = "has_secrets";
const PICKLES_AT_STANDBY: &str = "the pickled functions of a program may hold passwords, which do not reach \
                                  the standby site: read secrets in `open`, and apply the program with -D \
                                  python.has-secrets=false";
const WEBHOOK_AT_STANDBY: &str = "the path and the headers of a webhook may be secrets, which do not reach \
                                  the standby site: write references such as '${env:NAME}' for them";

/// Who gets the secrets.
#[derive(Clone, Copy)]
pub(crate) enum Owner<'a> {
    /// One submission.
    Job,
    /// All revisions of a name: the same script must give the same graph.
    NamedJob,
    /// A named job that is copied to a standby site, which lacks the key.
    CopiedJob {
        /// The operators of its present revision.
        present: &'a [v1::Operator],
    },
}

/// Gives this process the keys of the cluster, and returns the one to seal with.
pub(crate) async fn load_keys(meta: &dyn MetaLog) -> Result<Option<Vec<u8>>, CoordinatorError> {
    let mut keys = Vec::new();
    for name in meta.entry_keys(KEY_PREFIX).await? {
        keys.extend(meta.load_entry(&name).await?);
    }
    keys.iter().for_each(|key| written_secret::add_key(key));
    Ok(keys.first().map(|key| key.to_vec()))
}

fn drawn<const BYTES: usize>() -> Result<[u8; BYTES], String> {
    let mut bytes = [0; BYTES];
    getrandom::fill(&mut bytes).map_err(|error| error.to_string())?;
    Ok(bytes)
}

async fn key(meta: &dyn MetaLog) -> Result<Vec<u8>, String> {
    if let Some(key) = load_keys(meta).await.map_err(|error| report(&error))? {
        return Ok(key);
    }
    let (name, key) = (format!("{KEY_PREFIX}{}", u64::from_le_bytes(drawn()?)), drawn::<32>()?.to_vec());
    let kept = meta.keep_entry(&name, Some(key.clone().into())).await;
    kept.map_err(|error| format!("the key for its secrets was not stored: {error}; submit it again"))?;
    written_secret::add_key(&key);
    Ok(key)
}

/// Checks that scripts may write secrets out.
pub(crate) fn check_policy() -> Result<(), String> {
    if std::env::var_os(POLICY).is_some_and(|policy| policy != "allow") {
        return Err(format!("{POLICY} of this cluster forbids passwords and keys in scripts: write {CURE}"));
    }
    Ok(())
}

/// A user's graph with its secrets sealed.
///
/// **Errors**: it has a sealed secret already, or this cluster takes none from it.
pub(crate) async fn sealed(
    mut graph: v1::JobGraph,
    owner: Owner<'_>,
    meta: &dyn MetaLog,
) -> Result<v1::JobGraph, Vec<Problem>> {
    graph.config.remove(NEEDS_SEALING);
    let first_with = |graph: &v1::JobGraph, mark| {
        graph.operators.iter().find(|of| has(*of, mark)).map(|of| of.uid.clone())
    };
    let refusal = |operator, reason| vec![Problem { operator, field: String::new(), reason, nearest: None }];
    if has(&graph, SEALED) {
        return Err(refusal(first_with(&graph, SEALED).unwrap_or_default(), COPIED.to_owned()));
    }
    let written = first_with(&graph, CARRIED);
    if let Some(uid) = &written {
        check_policy().map_err(|reason| refusal(uid.clone(), reason))?;
    }
    // Nobody can tell whether a pickle or a webhook has a secret, so the policy does not forbid them.
    let mut has_pickles = false;
    for operator in &mut graph.operators {
        has_pickles |= carry_pickles(operator);
        match owner {
            Owner::CopiedJob { present } if webhooks::has_new_secret(operator, present) => {
                return Err(refusal(operator.uid.clone(), WEBHOOK_AT_STANDBY.to_owned()));
            }
            Owner::CopiedJob { .. } => {}
            Owner::Job | Owner::NamedJob => webhooks::carry(operator),
        }
    }
    let Some(uid) = written.clone().or_else(|| first_with(&graph, CARRIED)) else { return Ok(graph) };
    let scope = match owner {
        Owner::CopiedJob { .. } if written.is_none() => Err(PICKLES_AT_STANDBY.to_owned()),
        Owner::CopiedJob { .. } => {
            Err(format!("passwords and keys in a script do not reach the standby site: write {CURE}"))
        }
        Owner::NamedJob => Ok(graph.name.clone().into_bytes()),
        Owner::Job => drawn::<32>().map(Vec::from),
    };
    let scope = scope.map_err(|reason| refusal(uid.clone(), reason))?;
    let key = key(meta).await.map_err(|reason| refusal(uid, reason))?;
    for operator in graph.operators.iter_mut().filter(|of| has(&**of, CARRIED)) {
        rewrite(operator, &mut |text| written_secret::sealed(text, &key, &scope));
    }
    let size = graph.encoded_len();
    if has_pickles && size > GRAPH_BYTES_MAX {
        let reason = format!(
            "with its sealed functions the job graph has {size} bytes, {GRAPH_BYTES_MAX} are allowed. Each \
             operator has a copy of the program's modules, which sealing doubles: load large values from a \
             file in `open`, install large modules on the workers, or set python.has-secrets=false, with -D \
             or in the configuration of the program"
        );
        return Err(refusal(String::new(), reason));
    }
    Ok(graph)
}

/// Makes the pickles and the code of a program's functions written secrets. Those of a stage have secrets
/// unless it says otherwise, and those of other operators only if they say so. Returns whether it found any.
fn carry_pickles(operator: &mut v1::Operator) -> bool {
    let is_stage = is_stage(operator);
    if !is_stage && !has(operator, HAS_SECRETS) {
        return false;
    }
    let Ok(mut settings) = convert::struct_to_map(operator.settings.clone()) else { return false };
    let functions = settings.iter_mut().flat_map(|(name, value)| match (name.as_str(), value) {
        (FUNCTION, function) => std::slice::from_mut(function),
        (FUNCTIONS, Value::List(functions)) => functions.as_mut_slice(),
        _ => &mut [],
    });
    let mut has_carried = false;
    for function in functions {
        let Value::Map(function) = function else { continue };
        if !function.get(HAS_SECRETS).map_or(is_stage, |said| *said != Value::Bool(false)) {
            continue;
        }
        for field in [PAYLOAD, MODULES] {
            if let Some(Value::Text(text)) = function.get_mut(field) {
                *text = written_secret::carried("secret", text);
                has_carried = true;
            }
        }
    }
    if has_carried {
        operator.settings = Some(convert::map_to_struct(&settings));
    }
    has_carried
}

fn is_stage(operator: &v1::Operator) -> bool {
    operator.kind == PYTHON_PROCESS
}

/// The secret of a stage is its code, which fits only the same steps and columns.
fn is_other_stage(old: &v1::Operator, present: &v1::Operator) -> bool {
    let without_payload = |operator: &v1::Operator| {
        let mut operator = operator.clone();
        crate::wire::blank_payload(&mut operator);
        // They describe the key function of the stage before it, and the stages of 0.3 have none.
        rewrite(&mut operator, &mut |text| {
            text.rsplit_once(KEY_VERSIONS).map_or(text, |(steps, _)| steps).to_owned()
        });
        (operator.inputs, operator.settings)
    };
    is_stage(old) && without_payload(old) != without_payload(present)
}

/// Anybody can write a savepoint, so the sealed secrets of its graph do not count. Each becomes what the
/// operator's `present` namesake has in that setting, and otherwise one that does not open.
pub(crate) fn replace_restored(restored: &mut v1::JobGraph, present: &[v1::Operator]) {
    let read = |of: &v1::Operator| convert::struct_to_map(of.settings.clone()).ok().map(Value::Map);
    for operator in restored.operators.iter_mut().filter(|of| has(&**of, SEALED)) {
        rewrite(operator, &mut |text| replaced(text, SEALED, |_| SEALED.to_owned()));
        let now = present.iter().find(|of| of.uid == operator.uid && !is_other_stage(operator, of));
        let now = now.and_then(read);
        let Some((mut settings, now)) = read(operator).zip(now) else { continue };
        take_secrets(&mut settings, &now);
        if let Value::Map(settings) = settings {
            operator.settings = Some(convert::map_to_struct(&settings));
        }
    }
}

fn take_secrets(old: &mut Value, present: &Value) {
    match (old, present) {
        (Value::Text(old), Value::Text(now)) if old.contains(SEALED) => old.clone_from(now),
        (Value::List(old), Value::List(now)) => {
            old.iter_mut().zip(now).for_each(|(old, now)| take_secrets(old, now));
        }
        (Value::Map(old), Value::Map(now)) => {
            let has_same_code = old.get(MODULES_HASH) == now.get(MODULES_HASH);
            let fitting = old.iter_mut().filter(|(name, _)| has_same_code || *name != MODULES);
            let both = fitting.filter_map(|(name, old)| Some((old, now.get(name)?)));
            both.for_each(|(old, now)| take_secrets(old, now));
        }
        _ => {}
    }
}

/// Whether [`replace_restored`] has left it a secret that does not open, or may have given it other code.
pub(crate) fn needs_own(operator: &v1::Operator) -> bool {
    is_stage(operator) || has(operator, &format!("{SEALED}}}"))
}

/// The operators with sealed secrets in a manifest that a stored revision of the job has, setting for
/// setting. The manifest's own word on whose it is would prove nothing.
#[derive(Default)]
pub(crate) struct OwnSecrets(Vec<v1::Operator>);

impl OwnSecrets {
    /// `saved` is the graph of the manifest.
    pub(crate) async fn read(saved: &[u8], name: &str, named: &Registrar) -> Self {
        let mut own = Self::default();
        let Some(book) = named.book(name) else { return own };
        let saved = v1::JobGraph::decode(saved).unwrap_or_default();
        if has(&saved, SEALED) {
            for revision in &book.revisions {
                if let Ok(declared) = named.declaration(name, revision.shown.number).await {
                    own.add(&saved, declared.graph);
                }
            }
        }
        own
    }

    fn add(&mut self, saved: &v1::JobGraph, declared: v1::JobGraph) {
        let is_saved = |own: &v1::Operator| {
            saved.operators.iter().any(|of| is_namesake(of, own) && of.settings == own.settings)
        };
        self.0.extend(declared.operators.into_iter().filter(|own| has(own, SEALED) && is_saved(own)));
    }

    /// Undoes [`replace_restored`] for those of them that are `wanted`.
    pub(crate) fn give_back(
        &self,
        mut graph: v1::JobGraph,
        wanted: fn(&v1::Operator) -> bool,
    ) -> v1::JobGraph {
        for operator in graph.operators.iter_mut().filter(|of| wanted(of)) {
            if let Some(own) = self.0.iter().find(|own| is_namesake(own, operator)) {
                operator.settings.clone_from(&own.settings);
            }
        }
        graph
    }
}

fn is_namesake(one: &v1::Operator, other: &v1::Operator) -> bool {
    one.uid == other.uid && one.kind == other.kind
}

/// A document as it is kept.
pub(crate) fn without_secrets(document: &v1::JobDocument) -> v1::JobDocument {
    let mut parameters = document.parameters.clone().into_iter().collect();
    let text = match document.language.as_str() {
        "sql" => weir_sql::syntax::without_secrets(&document.text, &mut parameters),
        _ => webhooks::without_secrets(&document.text, &mut parameters),
    };
    v1::JobDocument {
        language: document.language.clone(),
        text,
        parameters: parameters.into_iter().collect(),
    }
}

fn has(message: &impl Message, mark: &str) -> bool {
    String::from_utf8_lossy(&message.encode_to_vec()).contains(mark)
}

/// Planning refuses the settings that cannot be read here.
fn rewrite(operator: &mut v1::Operator, new: &mut dyn FnMut(&str) -> String) {
    if let Ok(settings) = convert::struct_to_map(operator.settings.clone())
        && let Value::Map(settings) = rewritten(Value::Map(settings), new)
    {
        operator.settings = Some(convert::map_to_struct(&settings));
    }
}

fn rewritten(value: Value, new: &mut dyn FnMut(&str) -> String) -> Value {
    match value {
        Value::Text(text) => Value::Text(new(&text)),
        Value::List(items) => Value::List(items.into_iter().map(|item| rewritten(item, new)).collect()),
        Value::Map(all) => {
            Value::Map(all.into_iter().map(|(name, of)| (new(&name), rewritten(of, new))).collect())
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::files::MetaFiles;

    fn sealed_names(operator: &v1::Operator) -> Vec<String> {
        let mut names = Vec::new();
        let mut note = |digits: &str| {
            names.push(format!("{SEALED}{digits}"));
            String::new()
        };
        rewrite(&mut operator.clone(), &mut |text| replaced(text, SEALED, &mut note));
        names
    }

    #[test]
    fn restored_graph_has_present_secrets_or_those_of_its_own_revision() {
        let graph = |url: &str, token: &str| {
            let settings = [("url".to_owned(), url.into()), ("token".to_owned(), token.into())];
            let settings = Some(convert::map_to_struct(&settings.into()));
            let operators = vec![v1::Operator { settings, ..Default::default() }];
            v1::JobGraph { operators, ..Default::default() }
        };
        let (saved, present) = (graph("a", "${env:WEIR_SEALED_01}"), graph("a", "${env:TOKEN}"));
        let (mut changed, mut removed) = (saved.clone(), saved.clone());
        replace_restored(&mut changed, &present.operators);
        replace_restored(&mut removed, &[]);
        assert_eq!(changed, present);

        let mut own = OwnSecrets::default();
        own.add(&saved, graph("b", "${env:WEIR_SEALED_01}"));
        assert_eq!(own.give_back(removed.clone(), needs_own), removed);
        own.add(&saved, saved.clone());
        assert_eq!(own.give_back(removed, needs_own), saved);
        assert_eq!(own.give_back(changed.clone(), needs_own), present);
        assert_eq!(own.give_back(changed, |_| true), saved);
    }

    fn stage(outline: &str, payload: &str, has_secrets: bool) -> v1::JobGraph {
        let function = Value::from([
            ("outline", outline.into()),
            (PAYLOAD, payload.into()),
            ("has_secrets", Value::Bool(has_secrets)),
        ]);
        let settings = Some(convert::map_to_struct(&[(FUNCTION.to_owned(), function)].into()));
        let operator = v1::Operator { kind: PYTHON_PROCESS.to_owned(), settings, ..Default::default() };
        v1::JobGraph { operators: vec![operator], ..Default::default() }
    }

    #[tokio::test]
    async fn pickles_are_sealed_unless_they_are_said_to_have_no_secrets() {
        let directory = tempfile::tempdir().unwrap();
        let meta = MetaFiles::open(directory.path(), 1).unwrap();
        let kept = sealed(stage("map", "sesame", true), Owner::Job, &meta).await.unwrap();
        assert!(!has(&kept, "sesame") && !has(&kept, CARRIED));
        let reference = format!("env:{}", sealed_names(&kept.operators[0])[0]);
        assert_eq!(written_secret::open(&reference), Some(Ok("sesame".to_owned())));

        let with_standby = Owner::CopiedJob { present: &[] };
        let refused = sealed(stage("map", "sesame", true), with_standby, &meta).await.unwrap_err();
        assert_eq!(refused[0].reason, PICKLES_AT_STANDBY);
        let open = stage("map", "code", false);
        assert_eq!(sealed(open.clone(), with_standby, &meta).await.unwrap(), open);
    }

    #[tokio::test]
    async fn address_of_a_webhook_is_sealed_behind_its_server() {
        let directory = tempfile::tempdir().unwrap();
        let meta = MetaFiles::open(directory.path(), 1).unwrap();
        let job = |url: &str| {
            let settings = Some(convert::map_to_struct(&[("url".to_owned(), url.into())].into()));
            let operator = v1::Operator { kind: "http_sink".to_owned(), settings, ..Default::default() };
            v1::JobGraph { operators: vec![operator], ..Default::default() }
        };
        let kept = sealed(job("https://h/sesame"), Owner::Job, &meta).await.unwrap();
        let reference = format!("env:{}", sealed_names(&kept.operators[0])[0]);
        assert_eq!(kept, job(&format!("https://h/${{{reference}}}")));
        assert_eq!(written_secret::open(&reference), Some(Ok("sesame".to_owned())));

        let with_standby = Owner::CopiedJob { present: &[] };
        let refused = sealed(job("https://h/sesame"), with_standby, &meta).await.unwrap_err();
        assert_eq!(refused[0].reason, WEBHOOK_AT_STANDBY);
        assert_eq!(sealed(job("${env:HOOK}"), with_standby, &meta).await.unwrap(), job("${env:HOOK}"));

        let stored_in_the_clear = job("https://h/sesame");
        let upgraded = Owner::CopiedJob { present: &stored_in_the_clear.operators };
        assert_eq!(sealed(job("https://h/sesame"), upgraded, &meta).await.unwrap(), stored_in_the_clear);
        let refused = sealed(job("https://h/other"), upgraded, &meta).await.unwrap_err();
        assert_eq!(refused[0].reason, WEBHOOK_AT_STANDBY);
    }

    /// A job with one function, in the setting `place`.
    fn with_code(kind: &str, place: &str, fields: &[(&str, Value)]) -> v1::JobGraph {
        let function = fields.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
        let function = Value::Map(function.collect());
        let value = if place == FUNCTIONS { Value::List(vec![function]) } else { function };
        let settings = Some(convert::map_to_struct(&[(place.to_owned(), value)].into()));
        let operator = v1::Operator { kind: kind.to_owned(), settings, ..Default::default() };
        v1::JobGraph { operators: vec![operator], ..Default::default() }
    }

    #[tokio::test]
    async fn code_is_sealed_for_programs_and_not_for_scripts() {
        let directory = tempfile::tempdir().unwrap();
        let meta = MetaFiles::open(directory.path(), 1).unwrap();
        for (kind, place, has_secrets, is_sealed) in [
            (PYTHON_PROCESS, FUNCTION, None, true),
            ("call", FUNCTION, Some(true), true),
            ("window", FUNCTIONS, Some(true), true),
            ("call", FUNCTION, Some(false), false),
            ("call", FUNCTION, None, false),
        ] {
            let mut fields = vec![(MODULES, Value::from("sesame"))];
            fields.extend(has_secrets.map(|said| (HAS_SECRETS, Value::Bool(said))));
            let kept = sealed(with_code(kind, place, &fields), Owner::Job, &meta).await.unwrap();
            assert_eq!([has(&kept, SEALED), has(&kept, "sesame")], [is_sealed, !is_sealed], "{kind}");
        }
        let large =
            with_code(PYTHON_PROCESS, FUNCTION, &[(MODULES, Value::Text("a".repeat(GRAPH_BYTES_MAX / 2)))]);
        let refused = sealed(large, Owner::Job, &meta).await.unwrap_err();
        assert!(refused[0].reason.contains("python.has-secrets=false"));
    }

    #[test]
    fn restored_function_takes_only_code_with_its_hash() {
        for kind in ["call", PYTHON_PROCESS] {
            let job = |code: &str, hash: &str| {
                with_code(kind, FUNCTION, &[(MODULES, code.into()), (MODULES_HASH, hash.into())])
            };
            for (hash, expected) in [("old", "${env:WEIR_SEALED_02}"), ("new", "${env:WEIR_SEALED_}")] {
                let mut restored = job("${env:WEIR_SEALED_01}", "old");
                replace_restored(&mut restored, &job("${env:WEIR_SEALED_02}", hash).operators);
                assert_eq!(restored, job(expected, "old"));
            }
        }
    }

    #[test]
    fn restored_stage_takes_only_code_with_its_own_steps() {
        let saved = stage("map", "${env:WEIR_SEALED_01}", true);
        for (outline, expected) in [
            ("map", "${env:WEIR_SEALED_02}"),
            ("map; key versions: v1", "${env:WEIR_SEALED_02}"),
            ("map, key", "${env:WEIR_SEALED_}"),
        ] {
            let mut restored = saved.clone();
            replace_restored(&mut restored, &stage(outline, "${env:WEIR_SEALED_02}", true).operators);
            assert_eq!(restored, stage("map", expected, true));

            let mut own = OwnSecrets::default();
            own.add(&saved, saved.clone());
            assert_eq!(own.give_back(restored, needs_own), saved);
        }
    }

    #[tokio::test]
    async fn sealed_secret_serves_only_its_own_job() {
        let directory = tempfile::tempdir().unwrap();
        let meta = MetaFiles::open(directory.path(), 1).unwrap();
        let password = Value::Text(written_secret::carried("password", "sesame"));
        let settings = [("table".to_owned(), Value::from([("password", password)]))].into();
        let operator =
            v1::Operator { settings: Some(convert::map_to_struct(&settings)), ..Default::default() };
        let graph = v1::JobGraph { operators: vec![operator], ..Default::default() };
        let seal =
            |name: &str, owner| sealed(v1::JobGraph { name: name.into(), ..graph.clone() }, owner, &meta);
        let open =
            |of: &v1::JobGraph| written_secret::open(&format!("env:{}", sealed_names(&of.operators[0])[0]));
        let named = Owner::NamedJob;

        let mut first = seal("a", named).await.unwrap();
        assert_eq!((has(&first, CARRIED), open(&first)), (false, Some(Ok("sesame".to_owned()))));
        assert_eq!(first, seal("a", named).await.unwrap());
        assert_ne!(first.operators, seal("b", named).await.unwrap().operators);
        let other = seal("a", Owner::Job).await.unwrap();
        assert_ne!(other, seal("a", Owner::Job).await.unwrap());
        assert!(seal("a", Owner::CopiedJob { present: &[] }).await.is_err());
        assert_eq!(sealed(first.clone(), Owner::Job, &meta).await.unwrap_err()[0].reason, COPIED);

        replace_restored(&mut first, &other.operators);
        assert_eq!(first, other);
        replace_restored(&mut first, &[]);
        assert!(open(&first).unwrap().is_err());
    }
}
