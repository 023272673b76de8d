use sea_orm::{
    ActiveModelTrait, Database, DatabaseConnection, DbErr, EntityTrait, IntoActiveModel,
    QuerySelect, Set, TransactionTrait,
};

use crate::{account, assert_lost_update};

mod entity {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "account")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub balance: i32,
    }

    #[derive(Clone, Copy, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

use entity::Entity as Account;

async fn deposit(db: &DatabaseConnection, id: i32, amount: i32) -> Result<(), DbErr> {
    let transaction = db.begin().await?;
    let found = Account::find_by_id(id).one(&transaction).await?; // check
    let found = found.expect("the account exists");
    let balance = found.balance + amount;
    let mut changed = found.into_active_model();
    changed.balance = Set(balance);
    changed.update(&transaction).await?; // act
    transaction.commit().await
}

async fn deposit_with_lock(db: &DatabaseConnection, id: i32, amount: i32) -> Result<(), DbErr> {
    let transaction = db.begin().await?;
    let query = Account::find_by_id(id).lock_exclusive();
    let found = query.one(&transaction).await?.expect("the account exists");
    let balance = found.balance + amount;
    let mut changed = found.into_active_model();
    changed.balance = Set(balance);
    changed.update(&transaction).await?;
    transaction.commit().await
}

#[test]
fn a_deposit_is_lost() {
    let explorer = account().client("depositor", |db| async move {
        deposit(&Database::connect(db.url()).await?, 1, 10).await
    });
    assert_lost_update(explorer.count(2), "SeaORM: .lock_exclusive()");
}

#[test]
fn a_row_lock_keeps_both_deposits() {
    let explorer = account().client("depositor", |db| async move {
        deposit_with_lock(&Database::connect(db.url()).await?, 1, 10).await
    });
    explorer.count(2).assert_holds();
}
