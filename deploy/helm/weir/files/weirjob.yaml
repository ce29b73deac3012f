apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: weirjobs.weir.stream
  annotations:
    # Deleting it would delete the jobs of all namespaces.
    helm.sh/resource-policy: keep
spec:
  group: weir.stream
  scope: Namespaced
  names: {kind: WeirJob, plural: weirjobs, singular: weirjob}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Cluster, type: string, jsonPath: .spec.cluster}
        - {name: Phase, type: string, jsonPath: .status.phase}
        - {name: Revision, type: integer, jsonPath: .status.revision}
        - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status'}
        - {name: Reason, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].reason'}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Built %, type: integer, priority: 1, jsonPath: .status.rebuild.percent}
        - {name: Message, type: string, priority: 1, jsonPath: '.status.conditions[?(@.type=="Ready")].message'}
      schema:
        openAPIV3Schema:
          description: A named job of a Weir cluster in this namespace. The job has the name of the resource.
          type: object
          required: [spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata:
              type: object
              properties:
                name: {type: string, maxLength: 128}
            spec:
              description: What is to run. A change upgrades the job, and keeps or rebuilds its state.
              type: object
              x-kubernetes-validations:
                - {rule: has(self.sql) != has(self.job), message: give exactly one of sql and job}
                - rule: has(self.rebuild) && self.rebuild || !has(self.since)
                  message: since needs rebuild
              properties:
                cluster:
                  description: The Helm release that runs the job.
                  type: string
                  default: weir
                  maxLength: 63
                  x-kubernetes-validations:
                    - {rule: self == oldSelf, message: "a job cannot change its cluster: delete it, and create it again"}
                sql: {type: string, minLength: 1, description: A script with one INSERT or STATEMENT SET.}
                job: {type: string, minLength: 1, description: The text of a job file.}
                config:
                  description: Configuration keys, and values for parameters in the text.
                  type: object
                  additionalProperties: {type: string}
                suspend: {type: boolean, description: "Stops the job at a checkpoint, and keeps its state."}
                rebuild:
                  description: If a change needs other state, computes it anew from the sources, also where Weir would ask first.
                  type: boolean
                fromNowOn:
                  description: Keeps the state although the query would have computed another, so a change holds only for later rows.
                  type: boolean
                since:
                  description: "For a rebuild, accepts a history that begins only then: a time, a duration like 7d, or earliest."
                  type: string
                  minLength: 1
                keepRows:
                  description: The uids of keyed sinks in which a rebuild leaves the rows that the query does not give.
                  type: array
                  items: {type: string}
                keepCutSeconds:
                  description: How long the state from before a change is kept for a rewind. The default is 86400.
                  type: integer
                  minimum: 0
                  maximum: 2592000
                discard:
                  description: The uids of operators whose state is dropped if it no longer fits.
                  type: array
                  items: {type: string}
                restorePath: {type: string, description: A savepoint or checkpoint to start from. Each path is used once.}
                probationSeconds:
                  description: How long a new revision is rolled back if it fails. The default is 300.
                  type: integer
                  minimum: 0
                  maximum: 86400
                retry:
                  description: Raise this number to try a failed revision again.
                  type: integer
                  minimum: 0
                  maximum: 1000000000000000
            status:
              description: What the cluster says of the job.
              type: object
              default:
                observedGeneration: 0
                conditions:
                  - type: Ready
                    status: Unknown
                    reason: NoController
                    message: waits for the controller of the release that spec.cluster names, in this namespace
                    lastTransitionTime: "1970-01-01T00:00:00Z"
              properties:
                observedGeneration: {type: integer, format: int64}
                phase: {type: string, description: What the named job does now.}
                revision: {type: integer, format: int32, minimum: 0, description: "The revision that runs, or ran last."}
                declaredRevision: {type: integer, format: int32, minimum: 0, description: The revision of the last accepted spec.}
                jobId: {type: string, description: The id of the present or last run.}
                statePath: {type: string, description: The checkpoint that a job without a run goes on from.}
                restoredFrom: {type: array, items: {type: string}, description: The paths that the job has started from.}
                alarm: {type: string, description: "What needs a person, like a rollback and its cause."}
                retry: {type: integer, format: int64, description: The retry of the last accepted spec.}
                rebuild:
                  description: The rebuild, rewind or reread that is under way.
                  type: object
                  properties:
                    kind: {type: string, description: "rebuild, rewind or reread."}
                    revision: {type: integer, format: int32, minimum: 0, description: The revision whose state it makes.}
                    percent: {type: integer, format: int32, minimum: 0, description: How much of its history the slowest source has read.}
                conditions:
                  description: Accepted, Ready and Stable.
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status, reason, message, lastTransitionTime]
                    properties:
                      type: {type: string}
                      status: {type: string, enum: ["True", "False", Unknown]}
                      reason: {type: string}
                      message: {type: string}
                      observedGeneration: {type: integer, format: int64}
                      lastTransitionTime: {type: string, format: date-time}
