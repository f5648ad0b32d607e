# CEL rules that compare several fields, by the path of the field that has them. runtime/umbel/manifest/checks/consistency.py has the
# same rules in the same words. After a change, run `hack/crdgen.py --write`.
#
# A rule that refuses what a release accepted has to let stored jobs pass, as that of spec.tracking does. Otherwise
# they could not be suspended, and Kubernetes 1.30 would refuse every write of their status.

spec:
# A cluster has nothing to run without an image, unless the hub's stock image runs an analysis.
- rule: has(self.app.client) || has(self.app.script) || has(self.analysis) && !has(self.prepare)
  message: is missing; specify your client as module:object, or set spec.analysis
  fieldPath: .app.client
  reason: FieldValueRequired
- rule: >-
    has(self.app.image) || has(self.analysis) && !has(self.prepare)
    && (!has(self.app.client) || self.app.client == 'umbel.analytics:app')
    && (!has(self.app.program) || self.app.program == 'umbel.analytics:program')
  message: is missing; name the image with your code
  fieldPath: .app.image
  reason: FieldValueRequired
- rule: has(self.app.script) || !has(self.app.args)
  message: is only for a script; set spec.app.script, or remove it
  fieldPath: .app.args
- rule: has(self.app.script) || !has(self.app.sample)
  message: is only for a script; set spec.app.script, or remove it
  fieldPath: .app.sample
- rule: "!has(self.app.script) || !has(self.app.client) || self.app.client == 'umbel.script:app'"
  message: cannot be combined with spec.app.client; remove one of them
  fieldPath: .app.script
# The API server estimates a search inside integers-or-strings as too costly. The operator finds --data={data}.
- rule: >-
    !has(self.app.script) || has(self.app.sample) || !has(self.app.args)
    || !('{data}' in self.app.args)
  message: >-
    is missing, and the server needs it as {data} to make the initial model;
    specify a file or folder with a few public or blank rows
  fieldPath: .app.sample
# A silo goes below minExamples only within a secure sum.
- rule: >-
    !has(self.analysis) || !has(self.analysis.rulesApplyTo) || self.analysis.rulesApplyTo != 'Sum'
    || has(self.privacy.secureAggregation)
  message: >-
    Sum needs secure aggregation, or the hub would see a small silo's own values;
    set spec.privacy.secureAggregation: Everyone
  fieldPath: .analysis.rulesApplyTo
- rule: >-
    !has(self.analysis) || !has(self.analysis.minSiloRows) || self.analysis.minSiloRows >= self.privacy.minExamples
    || has(self.analysis.rulesApplyTo) && self.analysis.rulesApplyTo == 'Sum'
  message: >-
    is less than spec.privacy.minExamples, which each silo applies to its own rows;
    raise it, or set spec.analysis.rulesApplyTo: Sum
  fieldPath: .analysis.minSiloRows
# Who takes part.
- rule: size(self.silos) > 0 || has(self.siloSelector) || has(self.pool)
  message: is missing, and so is spec.siloSelector; list the silos, or select them
  fieldPath: .silos
  reason: FieldValueRequired
- rule: size(self.silos) == 0 || !has(self.siloSelector)
  message: cannot be combined with spec.silos; remove one of them
  fieldPath: .siloSelector
  reason: FieldValueForbidden
- rule: "!has(self.pool) || size(self.silos) == 0 && !has(self.siloSelector)"
  messageExpression: >-
    'cannot be combined with %s; remove one of them'.format([size(self.silos) > 0
    ? 'spec.silos' : 'spec.siloSelector'])
  fieldPath: .pool
  reason: FieldValueForbidden
- rule: >-
    !has(self.pool) || self.privacy.minCohort < 3 || self.privacy.minCohort >= 100
    || self.privacy.allowSmallCohort
  messageExpression: >-
    '%d is less than 100, which spec.pool needs; use at least 100, or set
    spec.privacy.allowSmallCohort: true'.format([self.privacy.minCohort])
  fieldPath: .privacy.minCohort
- rule: "!has(self.pool) || has(self.rounds.updates)"
  message: is missing; with spec.pool the number of devices is not known; set it
  fieldPath: .rounds.updates
  reason: FieldValueRequired
- rule: "!has(self.pool) || !has(self.rounds.updates) || self.rounds.updates <= self.pool.waiting"
  messageExpression: >-
    '%d is less than spec.rounds.updates (%d); use at least
    %d'.format([self.pool.waiting, self.rounds.updates, self.rounds.updates])
  fieldPath: .pool.waiting
- rule: "!has(self.siloSelector) || has(self.rounds.quorum)"
  message: is missing; with spec.siloSelector the number of silos is not known in advance; set it
  fieldPath: .rounds.quorum
  reason: FieldValueRequired
# The silos' own weights.
- rule: "!has(self.strategy.weights) || !has(self.strategy.weighting) || self.strategy.weighting != 'Uniform'"
  message: "cannot be combined with spec.strategy.weighting: Uniform; remove one of them"
  fieldPath: .strategy.weights
- rule: "!has(self.strategy.weights) || !has(self.siloSelector) && !has(self.pool)"
  message: needs the names of all members; list the silos in spec.silos, or remove it
  fieldPath: .strategy.weights
- rule: >-
    !has(self.strategy.weights)
    || self.silos.all(s, s.name in self.strategy.weights || has(s.role) && s.role == 'Evaluate')
  messageExpression: >-
    'has no weight for silo %s; set a weight for every silo in
    spec.silos'.format([self.silos.filter(s, !(s.name in self.strategy.weights
    || has(s.role) && s.role == 'Evaluate'))[0].name])
  fieldPath: .strategy.weights
- rule: >-
    self.privacy.minCohort >= 3 || self.privacy.allowSmallCohort
    || self.privacy.minCohort == 2 && size(self.silos) == 2
  messageExpression: >-
    '%d is less than 3; use at least 3, or set spec.privacy.allowSmallCohort:
    true'.format([self.privacy.minCohort])
  fieldPath: .privacy.minCohort
# minCohort ≤ quorum ≤ updates ≤ silos, where absent ones are passed over. Test silos alone need no minCohort for
# results by silo. That test silos do not count beside others is left to the operator.
- rule: >-
    !has(self.rounds.quorum) || self.privacy.minCohort <= self.rounds.quorum
    || self.results.bySilo && size(self.silos) > 0 && self.silos.all(s, has(s.role) && s.role == 'Evaluate')
  messageExpression: >-
    (self.rounds.quorum < 3
    ? '%d is more than spec.rounds.quorum (%d); raise spec.rounds.quorum, or use %d with
    spec.privacy.allowSmallCohort: true'
    : '%d is more than spec.rounds.quorum (%d); use at most %d, or raise
    spec.rounds.quorum').format([self.privacy.minCohort, self.rounds.quorum, self.rounds.quorum])
  fieldPath: .privacy.minCohort
- rule: >-
    has(self.rounds.quorum) || !has(self.rounds.updates)
    || self.privacy.minCohort <= self.rounds.updates
    || self.results.bySilo && size(self.silos) > 0 && self.silos.all(s, has(s.role) && s.role == 'Evaluate')
  messageExpression: >-
    (self.rounds.updates < 3
    ? '%d is more than spec.rounds.updates (%d); raise spec.rounds.updates, or use %d with
    spec.privacy.allowSmallCohort: true'
    : '%d is more than spec.rounds.updates (%d); use at most %d, or raise
    spec.rounds.updates').format([self.privacy.minCohort, self.rounds.updates, self.rounds.updates])
  fieldPath: .privacy.minCohort
- rule: >-
    has(self.rounds.quorum) || has(self.rounds.updates) || size(self.silos) == 0
    || self.privacy.minCohort <= size(self.silos)
    || self.results.bySilo && size(self.silos) > 0 && self.silos.all(s, has(s.role) && s.role == 'Evaluate')
  messageExpression: >-
    (size(self.silos) == 2
    ? '%d is more than the number of spec.silos (%d); list more silos, or use %d, with which each silo can
    compute the update of the other'
    : size(self.silos) < 3
    ? '%d is more than the number of spec.silos (%d); list more silos, or use %d with
    spec.privacy.allowSmallCohort: true'
    : '%d is more than the number of spec.silos (%d); use at most %d, or list more
    silos').format([self.privacy.minCohort, size(self.silos), size(self.silos)])
  fieldPath: .privacy.minCohort
- rule: >-
    !has(self.rounds.quorum) || !has(self.rounds.updates) || self.rounds.quorum <= self.rounds.updates
  messageExpression: >-
    '%d is more than spec.rounds.updates (%d); use at most %d, or raise
    spec.rounds.updates'.format([self.rounds.quorum, self.rounds.updates, self.rounds.updates])
  fieldPath: .rounds.quorum
- rule: >-
    !has(self.rounds.quorum) || has(self.rounds.updates) || size(self.silos) == 0
    || self.rounds.quorum <= size(self.silos)
  messageExpression: >-
    '%d is more than the number of spec.silos (%d); use at most %d, or list more
    silos'.format([self.rounds.quorum, size(self.silos), size(self.silos)])
  fieldPath: .rounds.quorum
- rule: "!has(self.rounds.updates) || size(self.silos) == 0 || self.rounds.updates <= size(self.silos)"
  messageExpression: >-
    '%d is more than the number of spec.silos (%d); use at most %d, or list more
    silos'.format([self.rounds.updates, size(self.silos), size(self.silos)])
  fieldPath: .rounds.updates
# What masks, noise and the sums of a program depend on.
- rule: >-
    !has(self.privacy.secureAggregation)
    || size(self.silos) == size(oldSelf.silos) && size(oldSelf.silos + self.silos) == size(self.silos)
  message: cannot change under spec.privacy.secureAggregation; delete the job and apply it again
  fieldPath: .silos
  reason: FieldValueForbidden
- rule: >-
    !has(self.analysis) && !has(self.app.program) || has(self.prepare)
    || size(self.silos) == size(oldSelf.silos) && size(oldSelf.silos + self.silos) == size(self.silos)
  message: cannot change under spec.analysis or spec.app.program; delete the job and apply it again
  fieldPath: .silos
  reason: FieldValueForbidden
- rule: >-
    !has(self.prepare)
    || size(self.silos) == size(oldSelf.silos) && size(oldSelf.silos + self.silos) == size(self.silos)
  message: cannot change under spec.prepare; delete the job and apply it again
  fieldPath: .silos
  reason: FieldValueForbidden
- rule: >-
    !has(self.privacy.differentialPrivacy)
    || (has(self.rounds.total) ? self.rounds.total : 50) == (has(oldSelf.rounds.total) ? oldSelf.rounds.total : 50)
  message: cannot change under spec.privacy.differentialPrivacy; delete the job and apply it again
  fieldPath: .rounds.total
  reason: FieldValueForbidden
- rule: >-
    !has(self.results.compareWith) || !('Alone' in self.results.compareWith || 'BestAlone' in self.results.compareWith)
    || (has(self.rounds.total) ? self.rounds.total : 50) == (has(oldSelf.rounds.total) ? oldSelf.rounds.total : 50)
  message: cannot change under the baselines Alone and BestAlone, as no trial would fit; delete the job and apply it again
  fieldPath: .rounds.total
  reason: FieldValueForbidden
# What stopWhen says of a metric; loss is one without being listed.
- rule: >-
    !has(self.rounds.stopWhen.metric) || self.rounds.stopWhen.metric == 'loss'
    || self.metrics.exists(m, m.name == self.rounds.stopWhen.metric)
  messageExpression: >-
    "'%s' is not in spec.metrics; declare it in spec.metrics, or use
    loss".format([self.rounds.stopWhen.metric])
  fieldPath: .rounds.stopWhen.metric
- rule: >-
    !has(self.rounds.stopWhen.metric) || !has(self.rounds.stopWhen.atLeast)
    || self.metrics.all(m, m.name != self.rounds.stopWhen.metric || !has(m.min)
    || m.min <= self.rounds.stopWhen.atLeast)
  messageExpression: >-
    self.metrics.filter(m, m.name == self.rounds.stopWhen.metric).map(m,
    '%s is less than the min of %s (%s); use at least %s, or lower that min in
    spec.metrics'.format([self.rounds.stopWhen.atLeast, m.name, m.min, m.min]))[0]
  fieldPath: .rounds.stopWhen.atLeast
- rule: >-
    !has(self.rounds.stopWhen.metric) || !has(self.rounds.stopWhen.atLeast)
    || self.metrics.all(m, m.name != self.rounds.stopWhen.metric || !has(m.max)
    || m.max >= self.rounds.stopWhen.atLeast)
  messageExpression: >-
    self.metrics.filter(m, m.name == self.rounds.stopWhen.metric).map(m,
    '%s is more than the max of %s (%s); use at most %s, or raise that max in
    spec.metrics'.format([self.rounds.stopWhen.atLeast, m.name, m.max, m.max]))[0]
  fieldPath: .rounds.stopWhen.atLeast
- rule: >-
    !has(self.rounds.stopWhen.metric) || !has(self.rounds.stopWhen.atMost)
    || self.metrics.all(m, m.name != self.rounds.stopWhen.metric || !has(m.min)
    || m.min <= self.rounds.stopWhen.atMost)
  messageExpression: >-
    self.metrics.filter(m, m.name == self.rounds.stopWhen.metric).map(m,
    '%s is less than the min of %s (%s); use at least %s, or lower that min in
    spec.metrics'.format([self.rounds.stopWhen.atMost, m.name, m.min, m.min]))[0]
  fieldPath: .rounds.stopWhen.atMost
- rule: >-
    !has(self.rounds.stopWhen.metric) || !has(self.rounds.stopWhen.atMost)
    || self.metrics.all(m, m.name != self.rounds.stopWhen.metric || !has(m.max)
    || m.max >= self.rounds.stopWhen.atMost)
  messageExpression: >-
    self.metrics.filter(m, m.name == self.rounds.stopWhen.metric).map(m,
    '%s is more than the max of %s (%s); use at most %s, or raise that max in
    spec.metrics'.format([self.rounds.stopWhen.atMost, m.name, m.max, m.max]))[0]
  fieldPath: .rounds.stopWhen.atMost
# The best model is kept by a metric of which one direction is better; that of loss is known.
- rule: >-
    !has(self.model.keep) || self.model.keep.metric == 'loss'
    || self.metrics.exists(m, m.name == self.model.keep.metric)
  messageExpression: >-
    "'%s' is not in spec.metrics; declare it in spec.metrics, or use loss".format([self.model.keep.metric])
  fieldPath: .model.keep.metric
- rule: >-
    !has(self.model.keep) || self.model.keep.metric == 'loss'
    || self.metrics.all(m, m.name != self.model.keep.metric || has(m.better))
  messageExpression: >-
    'nothing says which values of %s are better; add better: Higher, or better: Lower, to its entry in
    spec.metrics'.format([self.model.keep.metric])
  fieldPath: .model.keep.metric
- rule: "!has(self.results.subgroups) || size(self.silos) > 0 && self.silos.all(s, has(s.role) && s.role == 'Evaluate')"
  message: "is only for an evaluation job; set role: Evaluate on every silo, or remove it"
  fieldPath: .results.subgroups
- rule: >-
    !has(self.results.subgroups) || size(self.silos) < 2 || self.privacy.minCohort <= size(self.silos)
    || !self.silos.all(s, has(s.role) && s.role == 'Evaluate')
  messageExpression: >-
    'needs a pooled result, but the job has %d silos, fewer than spec.privacy.minCohort; add silos, lower minCohort,
    or run a job with results.bySilo for each silo'.format([size(self.silos)])
  fieldPath: .results.subgroups

spec.results.subgroups:
- rule: self.map(v, size(self[v])).sum() <= 24
  message: has more than 24 levels in total; merge levels, or remove a variable
- rule: self.all(v, !('missing' in self[v]))
  message: lists the level missing, which every variable has anyway; remove it
- rule: self.all(v, self[v].all(a, self[v].exists_one(b, a == b)))
  message: lists a level twice; list it once

spec.model.initial:
- rule: self.from != 'Checkpoint' || has(self.uri)
  message: is missing; `from` is Checkpoint; specify the URI of a safetensors file
  fieldPath: .uri
  reason: FieldValueRequired
- rule: self.from != 'App' || !has(self.uri)
  message: "is set, but `from` is App; remove it, or set from: Checkpoint"
  fieldPath: .uri
  reason: FieldValueForbidden

spec.model.initial.uri:
- rule: "!self.matches('://[^/@]*:[^/@]+@')"
  message: >-
    has a password in it, which everybody who can read the job would see; put it in the
    Secret that spec.model.credentialsSecret names
  reason: FieldValueForbidden

spec.model.localParameters:
- rule: "!('*' in self)"
  message: "'*' keeps every parameter in its silo; leave some to be averaged"

spec.model.output.uri:
- rule: "!self.matches('://[^/@]*:[^/@]+@')"
  message: >-
    has a password in it, which everybody who can read the job would see; put it in the
    Secret that spec.model.credentialsSecret names
  reason: FieldValueForbidden

spec.rounds:
- rule: "!has(self.graceSeconds) || self.graceSeconds <= double(has(self.timeoutSeconds) ? self.timeoutSeconds : 600)"
  messageExpression: >-
    '%s is more than spec.rounds.timeoutSeconds (%d); use at most %d'.format([self.graceSeconds,
    has(self.timeoutSeconds) ? self.timeoutSeconds : 600, has(self.timeoutSeconds) ? self.timeoutSeconds : 600])
  fieldPath: .graceSeconds

spec.rounds.stopWhen:
- rule: has(self.metric) || !(has(self.atLeast) || has(self.atMost) || has(self.plateau))
  messageExpression: >-
    'is missing, but %s is set; specify a metric, or remove it'.format([has(self.atLeast)
    ? 'atLeast' : has(self.atMost) ? 'atMost' : 'plateau'])
  fieldPath: .metric
  reason: FieldValueRequired
- rule: >-
    !has(self.metric)
    || [has(self.atLeast), has(self.atMost), has(self.plateau)].filter(given, given).size() == 1
  messageExpression: >-
    'has %s; set exactly one of atLeast, atMost, plateau'.format([has(self.atLeast)
    ? (has(self.atMost) ? (has(self.plateau) ? 'atLeast and atMost and plateau'
    : 'atLeast and atMost') : 'atLeast and plateau') : has(self.atMost) ? 'atMost and plateau'
    : 'none of atLeast, atMost, plateau'])

spec.metrics:
- rule: self.filter(m, m.name != 'loss').size() <= 16
  messageExpression: >-
    'has %d entries besides loss; keep at most 16'.format([self.filter(m, m.name != 'loss').size()])

spec.metrics[]:
- rule: "!has(self.min) || !has(self.max) || self.min < self.max"
  messageExpression: >-
    '%s is not below max (%s); use a min below the max'.format([self.min, self.max])
  fieldPath: .min

spec.tracking:
- rule: oldSelf.hasValue() || has(self.mlflow) || has(self.tensorboard)
  optionalOldSelf: true
  message: specifies no tracker; set mlflow or tensorboard

spec.server.expose:
- rule: self.type != 'Gateway' || has(self.gatewayRef)
  message: is missing; spec.server.expose.type is Gateway; specify the Gateway
  fieldPath: .gatewayRef
  reason: FieldValueRequired
- rule: self.type == 'Gateway' || !has(self.gatewayRef)
  messageExpression: >-
    'is set, but spec.server.expose.type is %s; remove it, or set type:
    Gateway'.format([self.type])
  fieldPath: .gatewayRef
  reason: FieldValueForbidden
- rule: self.type == 'LoadBalancer' || !has(self.loadBalancerClass)
  messageExpression: >-
    'is set, but spec.server.expose.type is %s; remove it, or set type:
    LoadBalancer'.format([self.type])
  fieldPath: .loadBalancerClass
  reason: FieldValueForbidden
