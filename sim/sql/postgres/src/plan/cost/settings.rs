//! The configuration parameters that affect the choice of a plan (manual, 20.7 "Query Planning").

/// The planner method switches and cost constants of a session.
///
/// As on the server, a disabled method is still used if there is no other way to run a statement.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PlannerSettings {
    /// `enable_seqscan`.
    pub seqscan: bool,
    /// `enable_indexscan`.
    pub indexscan: bool,
    /// `enable_bitmapscan`.
    pub bitmapscan: bool,
    /// `enable_sort`.
    pub sort: bool,
    /// `enable_incremental_sort`.
    pub incremental_sort: bool,
    /// `enable_hashagg`.
    pub hashagg: bool,
    /// `enable_hashjoin`.
    pub hashjoin: bool,
    /// `enable_mergejoin`.
    pub mergejoin: bool,
    /// `enable_nestloop`.
    pub nestloop: bool,
    /// `enable_material`.
    pub material: bool,
    /// `seq_page_cost`.
    pub seq_page_cost: f64,
    /// `random_page_cost`.
    pub random_page_cost: f64,
    /// `cpu_tuple_cost`.
    pub cpu_tuple_cost: f64,
    /// `cpu_index_tuple_cost`.
    pub cpu_index_tuple_cost: f64,
    /// `cpu_operator_cost`.
    pub cpu_operator_cost: f64,
}

impl PlannerSettings {
    /// The server's defaults.
    pub const DEFAULT: PlannerSettings = PlannerSettings {
        seqscan: true,
        indexscan: true,
        bitmapscan: true,
        sort: true,
        incremental_sort: true,
        hashagg: true,
        hashjoin: true,
        mergejoin: true,
        nestloop: true,
        material: true,
        seq_page_cost: 1.0,
        random_page_cost: 4.0,
        cpu_tuple_cost: 0.01,
        cpu_index_tuple_cost: 0.005,
        cpu_operator_cost: 0.0025,
    };

    /// Applies a parameter, given its lowercase name and its value as `SHOW` prints it. Parameters
    /// that are not fields of this type leave it unchanged.
    pub fn apply(&mut self, name: &str, value: &str) {
        if let Some(switch) = self.switch(name) {
            *switch = value == "on";
        } else if let (Some(cost), Ok(value)) = (self.cost(name), value.trim().parse()) {
            *cost = value;
        }
    }

    fn switch(&mut self, name: &str) -> Option<&mut bool> {
        Some(match name {
            "enable_seqscan" => &mut self.seqscan,
            "enable_indexscan" => &mut self.indexscan,
            "enable_bitmapscan" => &mut self.bitmapscan,
            "enable_sort" => &mut self.sort,
            "enable_incremental_sort" => &mut self.incremental_sort,
            "enable_hashagg" => &mut self.hashagg,
            "enable_hashjoin" => &mut self.hashjoin,
            "enable_mergejoin" => &mut self.mergejoin,
            "enable_nestloop" => &mut self.nestloop,
            "enable_material" => &mut self.material,
            _ => return None,
        })
    }

    fn cost(&mut self, name: &str) -> Option<&mut f64> {
        Some(match name {
            "seq_page_cost" => &mut self.seq_page_cost,
            "random_page_cost" => &mut self.random_page_cost,
            "cpu_tuple_cost" => &mut self.cpu_tuple_cost,
            "cpu_index_tuple_cost" => &mut self.cpu_index_tuple_cost,
            "cpu_operator_cost" => &mut self.cpu_operator_cost,
            _ => return None,
        })
    }
}
